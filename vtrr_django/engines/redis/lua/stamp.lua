-- Raise the stamp that the database is about to save. A snapshot without it is then outdated.
--
-- NEEDS    clock
-- KEYS     state
-- ARGV     2 the key of the QueueRecord, 3 its epoch, 4 its stamp
-- RETURNS  the new stamp, unless Redis may have lost data since the record was verified

local state = call('HMGET', key.state, 'record', 'epoch', 'stamp')
local stamp = tonumber(state[3] or '0')
if state[1] ~= ARGV[2] or (state[2] or '0') ~= ARGV[3] or stamp < tonumber(ARGV[4]) then return end
stamp = string.format('%.0f', math.max(stamp + 1, now))
call('HDEL', key.state, 'stamp') -- Avoids an OOM error. See lease.lua.
call('HSET', key.state, 'stamp', stamp)
return stamp
