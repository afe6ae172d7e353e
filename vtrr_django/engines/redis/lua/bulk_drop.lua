-- Delete one chunk of an aborted bulk enqueue.
--
-- NEEDS    partitions
-- USES     packed_chunk
-- KEYS     staged task meta
-- ARGV     2 enqueue name, 3 chunk number
-- RETURNS  1 if the chunk existed, otherwise 0

local field = ARGV[2] .. ' ' .. ARGV[3]
if call('HEXISTS', key.staged, ARGV[2]) == 1 then return 0 end
local chunk = call('HGET', key.staged, field)
if not chunk then return 0 end
call('HDEL', key.staged, field)
if string.sub(chunk, 1, 1) == 'R' then
  local ids = packed_chunk().ids(string.sub(chunk, 2))
  call('HDEL', key.task, unpack(ids))
  call('HDEL', key.meta, unpack(ids))
end
return 1
