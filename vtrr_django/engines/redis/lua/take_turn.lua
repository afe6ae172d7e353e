-- Let one process at a time send unsent jobs. That only saves work, because it is safe to repeat.
--
-- NEEDS    clock
-- KEYS     state
-- ARGV     2 the process's name, 3 seconds, or 0 to end its turn, 4 the jobs that it has just sent
-- RETURNS  1 if it was this process's turn, otherwise 0

call('HDEL', key.state, '') -- Avoids an OOM error. See lease.lua.
local state = call('HMGET', key.state, 'sender', 'stage')
if state[2] then call('HINCRBY', key.state, 'restored', ARGV[4]) end
local name, ends = string.match(state[1] or '', '^(%S+) (%S+)$')
if name and name ~= ARGV[2] and tonumber(ends) > now then return 0 end
call('HSET', key.state, 'sender', ARGV[2] .. ' ' .. text(now + tonumber(ARGV[3]) * 1e6))
return 1
