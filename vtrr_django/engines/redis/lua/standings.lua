-- Read which partitions are paused and which are waiting. See domain/leasing/steps_turns.py.
--
-- NEEDS    scheduler
-- USES     expiry cost slots
-- KEYS     queue state lease lease_info
-- ARGV     2 the number of waiting partitions, 3 a job's id, 4 its token, 5... partition keys
-- RETURNS  1 the paused keys, 2 for each waiting partition: key, tag, share, slots, "1" if its jobs
--          are quick, next job, 3 the paused tasks or "". If the token is valid: 4 the same as in 2
--          for the job's partition, 5 the job's charged seconds, 6 the queue's virtual time

call('HDEL', key.state, '') -- Avoids an OOM error. See lease.lua.

local function describe(part, into)
  local held = measured and slots().count_slots(part.name, part.leased) or 0
  local fields = { part.name, text(virtual_time_of(part)), text(share_of(part)), text(held),
    measured and cost().is_quick(part) and '1' or '0', part.head }
  for _, field in ipairs(fields) do into[#into + 1] = field end
  return into
end

local state = call('HMGET', key.state, 'paused', 'throttled_until', 'task_pauses')
local paused, waiting = {}, {}
for index = 5, #ARGV do
  if state[1] or partition_of(ARGV[index]).paused == '1' then paused[#paused + 1] = ARGV[index] end
end
if not state[1] and (tonumber(state[2] or '') or 0) <= now then
  -- A lease would do this, but there is none while every slot is busy.
  expiry().promote(100)
  unblock()
  for _, id in ipairs(call('ZRANGE', key.queue, 0, tonumber(ARGV[2]) - 1)) do
    local job = read_meta(id)
    if job then describe(partition_of(job.name), waiting) end
  end
end
local reply = { paused, waiting, state[3] or '' }
local job = call('HGET', key.lease, ARGV[3]) == ARGV[4] and read_meta(ARGV[3])
if job then
  reply[4] = describe(partition_of(job.name), {})
  reply[5] = string.match(call('HGET', key.lease_info, job.id) or '', '^%d+ (%S+) ') or '0'
  reply[6] = text(current_virtual_time())
end
save()
return reply
