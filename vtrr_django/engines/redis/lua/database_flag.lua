-- Set or clear the flag that asks workers to check the database before they lease.
--
-- KEYS   state
-- ARGV   2 "1" to set it, "0" to clear it

redis.call('HDEL', key.state, 'check_database') -- Also avoids an OOM error. See lease.lua.
if ARGV[2] == '1' then redis.call('HSET', key.state, 'check_database', '1') end
