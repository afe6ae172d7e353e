-- Throttle the queue.
--
-- NEEDS  clock
-- KEYS   state
-- ARGV   2 microseconds

call('HDEL', key.state, '') -- Avoids an OOM error. See lease.lua.

local before = tonumber(call('HGET', key.state, 'throttled_until') or '') or 0
call('HSET', key.state, 'throttled_until', text(math.max(before, now + tonumber(ARGV[2]))))
