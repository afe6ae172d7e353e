-- Store one plain, ready job. This common case is twice as fast as with enqueue.lua.
--
-- NEEDS    partitions positions
-- USES     backlog receiving
-- KEYS     task meta line
-- ARGV     2 id, 3 partition key, 4 weight, 5 priority, 6 task JSON, 7 declared share or "",
--          8 the id's type and value, as in a member of `line`, 9 its receipt or ""
-- ERRORS   OOM before the first write, when Redis is out of memory

local LONG = 160 -- The number of unpacked jobs at which packing starts.

if call('HEXISTS', key.meta, ARGV[2]) == 1 then return end -- The client repeated the command.
if ARGV[9] ~= '' then
  if receiving().is_repeated(ARGV[2], ARGV[9]) then return end
  receiving().begin()
  receiving().add(ARGV[2], ARGV[9])
end

local id, part = ARGV[2], partition_of(ARGV[3])
local priority = tonumber(ARGV[5])
local position = next_position(priority)
call('HSET', key.task, id, ARGV[6])
call('HSET', key.meta, id, ARGV[4] .. ',' .. position .. ':' .. part.name)
call('ZADD', key.line, '0', part.name .. NUL .. pack_position(position) .. ARGV[8])
part.ready = part.ready + 1
if ARGV[7] ~= '' and ARGV[7] ~= part.declared then
  part.declared = ARGV[7]
  save_settings(part)
end
-- A packed job has priority 0, so the new job is behind it unless its priority is higher.
if part.packed == 0 or priority > 0 then refresh(part) end
local length = part.ready - part.packed
if length >= LONG and length % 32 == 0 then backlog().compact(part) end
save()
