-- Replace the paused tasks, unless they have changed. See domain/job/task_pauses.py.
--
-- KEYS     state
-- ARGV     2 the expected text, 3 the new text. Both are "" if there is none.
-- RETURNS  1 if it was replaced, or 0

if (redis.call('HGET', key.state, 'task_pauses') or '') ~= ARGV[2] then return 0 end
redis.call('HDEL', key.state, 'task_pauses') -- Also avoids an OOM error. See lease.lua.
if ARGV[3] ~= '' then redis.call('HSET', key.state, 'task_pauses', ARGV[3]) end
return 1
