-- Add to a partition's virtual time.
--
-- NEEDS    partitions
-- KEYS     state
-- ARGV     2 partition key, 3 amount

call('HDEL', key.state, '') -- Avoids an OOM error. See lease.lua.

local part = partition_of(ARGV[2])
move(part, virtual_time_of(part) + tonumber(ARGV[3]))
save()
