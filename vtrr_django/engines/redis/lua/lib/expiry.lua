-- Module: make jobs ready when their delay or lease expires.
--
-- NEEDS    finish
-- USES     records delays
-- KEYS     inflight timeouts meta lease lease_marks
--
-- lease_marks  hash: "s" + token -> 1 if the lease's worker is shutting down,
--              and "g" + token -> the end of its last grace period

-- Make due jobs ready, at most twice `limit`. Return a number below `limit` if no more are due.
local function promote(limit)
  local jobs, handled = delays().remove_due(limit)
  local parts = {}
  for _, job in ipairs(jobs) do parts[records().join(job)] = true end
  for part in pairs(parts) do refresh(part) end
  return handled
end

-- Compare bytes, because Lua's string order depends on the server's locale.
local function less(a, b)
  for index = 1, math.min(#a, #b) do
    local one, other = string.byte(a, index), string.byte(b, index)
    if one ~= other then return one < other end
  end
  return #a < #b
end

local function older(a, b)
  if a.expires ~= b.expires then return a.expires < b.expires end
  if a.created ~= b.created then return a.created < b.created end
  return less(a.id, b.id)
end

-- Count a timeout for each job from end_leases(). A job with a `failure` (see send_to_history) goes
-- to the end of its backlog, or fails at MAX_TIMEOUTS. Any other job keeps its position. Return for
-- each: id, partition key, task JSON, timeouts, "1" if the job failed, reason, worker id, weight.
-- A job whose worker was `stopping` counts no timeout.
local function time_out(jobs)
  local reply, gone = {}, {}
  for _, job in ipairs(jobs) do
    local timeouts = call('HINCRBY', key.timeouts, job.id, job.stopping and 0 or 1)
    local dead = job.failure and rule_max_timeouts ~= nil and timeouts >= rule_max_timeouts
    job.has_details = true
    if dead then
      end_job(job, 0, job.failure)
      gone[#gone + 1] = job.id
    else
      log_attempt(job, '')
      put_back(job, not job.failure)
    end
    local fields = { job.id, job.name, job.task, text(timeouts), dead and '1' or '0',
      dead and job.failure[2] or '', string.match(job.info, '^%d+ %S+ (.*)$'), text(job.weight) }
    for _, field in ipairs(fields) do reply[#reply + 1] = field end
  end
  if #gone > 0 then call('HDEL', key.meta, unpack(gone)) end
  for _, job in ipairs(jobs) do refresh(partition_of(job.name)) end
  end_busy_period()
  return reply
end

-- Reclaim up to `limit` leases in order of expiry. Return the same values as time_out().
-- Do nothing after `deadline` (seconds, or ""): Redis may have stalled with renewals queued.
local function reclaim(limit, deadline)
  if deadline ~= '' and now / 1e6 > tonumber(deadline) then return {} end
  local late = call('ZRANGEBYSCORE', key.inflight, '-inf', text(now / 1e6), 'WITHSCORES', 'LIMIT',
    0, limit)
  if #late == 0 then return {} end
  local ids = {}
  for index = 1, #late, 2 do ids[#ids + 1] = late[index] end
  local tokens = call('HMGET', key.lease, unpack(ids))
  local jobs = end_leases(ids)
  for index, job in ipairs(jobs) do
    job.expires, job.created = tonumber(late[2 * index]), created_at(job)
    job.stopping = call('HGET', key.lease_marks, 's' .. (tokens[index] or ''))
    if not job.stopping then job.failure = { 'timeout', '', '', '' } end
  end
  table.sort(jobs, older)
  return time_out(jobs)
end

return { promote = promote, reclaim = reclaim, time_out = time_out }
