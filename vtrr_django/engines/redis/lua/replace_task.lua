-- Replace the task JSON of a leased job.
--
-- NEEDS    clock
-- KEYS     inflight_task state
-- ARGV     2 id, 3 JSON
-- RETURNS  1 if the job is leased, or else 0

call('HDEL', key.state, '') -- Avoids an OOM error. See lease.lua.

if call('HEXISTS', key.inflight_task, ARGV[2]) == 0 then return 0 end
call('HSET', key.inflight_task, ARGV[2], ARGV[3])
return 1
