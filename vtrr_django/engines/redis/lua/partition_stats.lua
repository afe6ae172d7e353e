-- Read what is stored about partitions. lib/partitions.lua and lib/rates.lua describe the formats.
--
-- NEEDS    clock
-- KEYS     partition settings limits partition_virtual_time waiting
-- ARGV     2... partition keys
-- RETURNS  the queue's virtual time, the time, and for each of those keys a list with the
--          partitions' values, which can be missing

return {
  text(current_virtual_time()),
  text(now),
  call('HMGET', key.partition, unpack(ARGV, 2)),
  call('HMGET', key.settings, unpack(ARGV, 2)),
  call('HMGET', key.limits, unpack(ARGV, 2)),
  call('HMGET', key.partition_virtual_time, unpack(ARGV, 2)),
  call('ZMSCORE', key.waiting, unpack(ARGV, 2)),
}
