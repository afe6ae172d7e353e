-- Store one packed chunk. This consumes its reservation, so repeating the command has no effect
-- even if some of the jobs have already finished.
--
-- NEEDS    partitions
-- USES     packed_chunk receiving
-- KEYS     task meta staged
-- ARGV     2 enqueue name from bulk_reserve.lua, 3 the chunk (see packed_chunk.lua), 4 each job's
--          receipt or "", then the (id, task) and the (id, meta) pairs
-- RETURNS  1 if this command has stored the jobs, or 0. It stores none if one has been received.
-- ERRORS   OOM before the first write, when Redis is out of memory

local FIRST, PAIRS = 5, 2000 -- The index of the first pair, and the values per command.

local function write(where, from, to)
  for at = from, to, PAIRS do
    call('HSET', where, unpack(ARGV, at, math.min(to, at + PAIRS - 1)))
  end
end

local function has_any(ids)
  for _, meta in ipairs(call('HMGET', key.meta, unpack(ids))) do
    if meta then return true end
  end
  return false
end

if call('HEXISTS', key.staged, ARGV[2]) == 0 then return 0 end
local middle = FIRST + (#ARGV - FIRST + 1) / 2
if ARGV[4] ~= '' then
  local ids = {}
  for at = FIRST, middle - 1, 2 do ids[#ids + 1] = ARGV[at] end
  if has_any(ids) or receiving().repeats_any(ids, ARGV[4]) then
    call('HDEL', key.staged, ARGV[2])
    return 0
  end
  receiving().begin()
  receiving().add_all(ids, ARGV[4])
end
write(key.task, FIRST, middle - 1)
write(key.meta, middle, #ARGV)
call('HDEL', key.staged, ARGV[2])
packed_chunk().add(ARGV[3])
save()
return 1
