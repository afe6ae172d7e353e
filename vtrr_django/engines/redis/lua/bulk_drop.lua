-- Delete one batch of an aborted bulk enqueue.
--
-- NEEDS    partitions
-- USES     packed_batch
-- KEYS     staged task meta
-- ARGV     2 enqueue name, 3 batch number
-- RETURNS  1 if the batch existed, otherwise 0

local field = ARGV[2] .. ' ' .. ARGV[3]
if call('HEXISTS', key.staged, ARGV[2]) == 1 then return 0 end
local batch = call('HGET', key.staged, field)
if not batch then return 0 end
call('HDEL', key.staged, field)
if string.sub(batch, 1, 1) == 'R' then
  local ids = packed_batch().ids(string.sub(batch, 2))
  call('HDEL', key.task, unpack(ids))
  call('HDEL', key.meta, unpack(ids))
end
return 1
