-- Record an address under which a process has reached this queue.
--
-- KEYS     state addresses
-- ARGV     2 the address

redis.call('HDEL', key.state, '') -- Avoids an OOM error. See lease.lua.
redis.call('HSET', key.addresses, ARGV[2], '')
