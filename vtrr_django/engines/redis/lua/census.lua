-- Count the live jobs that a rebuild would not restore, and check that no key has vanished.
--
-- NEEDS    clock
-- KEYS     state addresses line waiting scheduled inflight task receipts ended
-- ARGV     2 "1" if the caller will save a count that has changed, 3 "1" to omit the jobs that
--          have receipts
-- RETURNS  the number of jobs, whether the data is intact (0|1), and whether that number has
--          doubled or halved since it was last saved (0|1)

local state = call('HMGET', key.state, 'backlog', 'counted')
local lined_up, scheduled = call('ZCARD', key.line), call('ZCARD', key.scheduled)
local jobs = lined_up + tonumber(state[1] or '0') + scheduled + call('ZCARD', key.inflight)
if ARGV[3] == '1' then
  local received = math.max(0, call('HLEN', key.receipts) - 1 - call('ZCARD', key.ended))
  jobs = math.max(0, jobs - received)
end

-- An eviction removes whole keys, but not always all of them.
local intact = call('EXISTS', key.addresses) == 1
  and (lined_up + scheduled == 0 or call('EXISTS', key.task) == 1)
  and (lined_up > 0 or call('EXISTS', key.waiting) == 0)
if not intact then jobs = 0 end -- They count as lost, and must not be lost again.

local counted = tonumber(state[2] or '0')
local changed = jobs > 2 * counted or 2 * jobs < counted
if changed and ARGV[2] == '1' then
  call('HDEL', key.state, 'counted') -- Also avoids an OOM error. See lease.lua.
  if jobs > 0 then call('HSET', key.state, 'counted', text(jobs)) end
end
return { jobs, intact and 1 or 0, changed and 1 or 0 }
