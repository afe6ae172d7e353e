-- Delete a partition's records, including its pause, unless it has live jobs.
--
-- NEEDS    partitions
-- KEYS     partition settings partition_virtual_time average limits blocked due due_groups
--          prefetched outbox_spared round load load_member
-- ARGV     2 partition key

local name = ARGV[2]
local part = partition_of(name)
if part.leased + part.ready + part.scheduled > 0 then return end

call('HDEL', key.partition, name)
call('HDEL', key.settings, name)
call('HDEL', key.partition_virtual_time, name)
call('ZREM', key.round, name)
call('HDEL', key.average, name)
call('HDEL', key.limits, name)
call('HDEL', key.prefetched, name)
call('HDEL', key.average, name .. NUL)
call('HDEL', key.outbox_spared, ':' .. name)
call('ZREM', key.blocked, name)

-- Older workers leave entries behind. See loads.lua and delays.lua.
call('ZREM', key.load, call('HGET', key.load_member, name) or '')
call('HDEL', key.load_member, name)
call('ZREMRANGEBYLEX', key.due, range_of(name))
for precedence = 0, 200 do
  call('ZREM', key.due_groups, name .. NUL .. string.format('%02x', precedence))
end
