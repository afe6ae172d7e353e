-- Finish leases, promote due jobs, reclaim expired leases, and then lease jobs.
--
-- When Redis is out of memory, it only rejects a script whose first write needs memory. Scripts
-- that must keep working therefore start with a write that deletes.
--
-- NEEDS    scheduler
-- USES     expiry rates roll_call
-- KEYS     scheduled inflight state
-- ARGV     2 number of outcomes, 3 number of jobs to lease, 4 lease seconds, 5 unique token prefix,
--          6 worker id, 7 chunk size to promote and to reclaim, 8 deadline to reclaim,
--          9 LeaseRequest.unreserved() or -1, then the slot of each job unless each has its
--          own, all separated by spaces, 10 "1" if the caller checks the database on request,
--          11... outcomes (see finish.lua)
-- RETURNS  1 "1" or "0" for each outcome, 2 the time in microseconds, 3 the leased jobs (see
--          scheduler.lua), 4 the reclaimed jobs (see expiry.lua), 5 busy slots or "", 6 "1" to
--          request that check, 7 the paused tasks or "", 8 "1" if the caller must save its leases.
--          If a rate or throttle holds jobs back: 9 when to lease again, 10 "throttle" or "quiet"
--          if that holds back the whole queue, 11 keys with unknown plans
-- ERRORS   REBUILDING while jobs are being restored from the database

local queue_limit = tonumber(rule_queue_limit)
local function room()
  return queue_limit and queue_limit - call('ZCARD', key.inflight) or math.huge
end

if is_rebuilding then return redis.error_reply('REBUILDING') end
for at = 11, quiet_until > now and #ARGV or 0, OUTCOME do
  roll_call().take_back(ARGV[at + 1], ARGV[at + 2], text(now / 1e6))
end

local was_full = room() <= 0
local done = finish_all(11, tonumber(ARGV[2]), ARGV[6])
local reclaimed, leased, busy, again_at, throttled, unknown = {}, {}, nil, nil, false, {}
local needs_check, task_pauses = false, false
if ARGV[3] ~= '0' then
  local timestamp = text(now / 1e6)
  if #call('ZRANGEBYSCORE', key.scheduled, '-inf', timestamp, 'LIMIT', 0, 1) > 0 then
    expiry().promote(tonumber(ARGV[7]))
  end
  if #call('ZRANGEBYSCORE', key.inflight, '-inf', timestamp, 'LIMIT', 0, 1) > 0 then
    reclaimed = expiry().reclaim(tonumber(ARGV[7]), ARGV[8])
  end
  local state =
    call('HMGET', key.state, 'paused', 'throttled_until', 'check_database', 'task_pauses')
  local paused, throttled_until = state[1], math.max(tonumber(state[2] or '') or 0, quiet_until)
  task_pauses = state[4]
  throttled = throttled_until > now
  needs_check = state[3] and ARGV[10] == '1'
  if throttled then
    again_at = throttled_until
  elseif not (paused or needs_check) then
    again_at = next_unblock()
    if again_at and again_at <= now then unblock() end
    local n = math.min(tonumber(ARGV[3]), room())
    leased, busy = lease(n, ARGV[6], tonumber(ARGV[4]), ARGV[5], ARGV[9])
    if again_at or newly_blocked then again_at = next_unblock() end
    for _, name in ipairs(has_plans and again_at and due_partitions() or {}) do
      local part = touched[name]
      if part and rates().blocked_until(part) == now then unknown[#unknown + 1] = name end
    end
    newly_blocked = false -- The caller learns how long to wait.
  end
end
if was_full and room() > 0 then was_empty = true end -- Wake the other workers.
save()
local reply = { done, text(now), leased, reclaimed, busy and text(busy) or '', needs_check and '1' or '',
  task_pauses or '', saves_leases and '1' or '' }
local holder = quiet_until > now and 'quiet' or throttled and 'throttle' or ''
if again_at then reply[9], reply[10], reply[11] = text(again_at), holder, unknown end
return reply
