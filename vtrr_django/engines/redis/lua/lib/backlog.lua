-- Module: ready jobs that are packed into blocks to save memory. See ready.lua.
--
-- NEEDS    positions
-- KEYS     backlog line state

local ENTRY, BLOCK = 23, 100 -- Bytes per entry, and the maximum entries per block.

local function count(part, change)
  part.packed = part.packed + change
  call('HINCRBY', key.state, 'backlog', text(change))
end

local function first_block(part)
  local from, to = range_of(part.name)
  return call('ZRANGEBYLEX', key.backlog, from, to, 'LIMIT', 0, 1)[1]
end

-- Cache the position of the partition's first packed job.
local function update_first_block(part)
  local block = first_block(part)
  part.first_packed =
    block and string.format('%02x%012x', read_position(block, #part.name + 2)) or '-'
end

-- Append jobs, given as alternating positions and ids. They must have priority 0 and UUIDs, and no
-- other job of the partition may be positioned between them.
local function add(part, jobs)
  for from = 1, #jobs, 2 * BLOCK do
    local entries = {}
    for index = from, math.min(#jobs, from + 2 * BLOCK - 1), 2 do
      entries[#entries + 1] = pack_position(jobs[index]) .. pack_uuid(jobs[index + 1])
    end
    call('ZADD', key.backlog, '0', part.name .. NUL .. table.concat(entries))
  end
  count(part, #jobs / 2)
  update_first_block(part)
end

-- Split the block that spans the start of `entries`, so that blocks never overlap. Such a block can
-- be created between reserving positions and storing their jobs.
local function split_block(part, entries)
  local start = part.name .. NUL
  local block = call('ZREVRANGEBYLEX', key.backlog,
    '(' .. start .. string.sub(entries, 1, POSITION), '[' .. start, 'LIMIT', 0, 1)[1]
  if not block then return end
  local _, tick = read_position(entries, 1)
  for at = #block - ENTRY + 1, #start + 1, -ENTRY do
    local _, entry_tick = read_position(block, at)
    if entry_tick < tick then
      local behind = string.sub(block, at + ENTRY)
      if behind ~= '' then
        call('ZREM', key.backlog, block)
        call('ZADD', key.backlog, '0', string.sub(block, 1, at + ENTRY - 1), '0', start .. behind)
      end
      return
    end
  end
end

-- Insert packed entries at their reserved positions, and return how many there are.
local function add_entries(part, entries)
  split_block(part, entries)
  for from = 1, #entries, BLOCK * ENTRY do
    local block = string.sub(entries, from, from + BLOCK * ENTRY - 1)
    call('ZADD', key.backlog, '0', part.name .. NUL .. block)
  end
  count(part, #entries / ENTRY)
  update_first_block(part)
  return #entries / ENTRY
end

-- Pack the last of a partition's individually enqueued jobs into a block.
local function compact(part)
  local from, to = range_of(part.name)
  local members = call('ZREVRANGEBYLEX', key.line, to, from, 'LIMIT', 0, BLOCK)
  local last = call('ZREVRANGEBYLEX', key.backlog, to, from, 'LIMIT', 0, 1)[1]
  local entries, start = {}, #part.name + 2
  for index = #members, 1, -1 do
    local member = members[index]
    local precedence, tick = read_position(member, start)
    local packable = precedence == 100 and
      string.sub(member, start + POSITION, start + POSITION) == IS_UUID
    if not packable then return end
    if index == #members and last then
      -- The jobs in a block must be consecutive.
      local _, before = read_position(last, #last - ENTRY + 1)
      if tick <= before then return end
    end
    entries[#entries + 1] = string.sub(member, start, start + POSITION - 1) ..
      string.sub(member, start + POSITION + 1)
  end
  call('ZREM', key.line, unpack(members))
  call('ZADD', key.backlog, '0', part.name .. NUL .. table.concat(entries))
  count(part, #members)
  update_first_block(part)
end

local function ids(entries)
  local found = {}
  for at = 1, #entries, ENTRY do found[#found + 1] = unpack_uuid(entries, at + POSITION) end
  return found
end

-- Unpack a partition's first block into `line`. If there is none, repair the corrupt counts.
local function unpack_block(part)
  local block = first_block(part)
  if not block then
    count(part, -part.packed)
    local from, to = range_of(part.name)
    part.ready = call('ZLEXCOUNT', key.line, from, to)
    return update_first_block(part)
  end
  call('ZREM', key.backlog, block)
  local members, start = {}, string.sub(block, 1, #part.name + 1)
  for at = #start + 1, #block, ENTRY do
    members[#members + 1] = '0'
    members[#members + 1] = start .. string.sub(block, at, at + POSITION - 1) .. IS_UUID ..
      string.sub(block, at + POSITION, at + ENTRY - 1)
  end
  call('ZADD', key.line, unpack(members))
  count(part, -#members / 2)
  update_first_block(part)
end

-- Remove one job and return whether it was found.
local function leave(part, position, id)
  local uuid = pack_uuid(id)
  if not uuid then return false end
  local start, packed = part.name .. NUL, pack_position(position)
  -- Find the last block that starts at or before this position.
  local block = call('ZREVRANGEBYLEX', key.backlog,
    '[' .. start .. packed .. string.rep('\255', ENTRY), '[' .. start, 'LIMIT', 0, 1)[1]
  for at = #start + 1, block and #block or 0, ENTRY do
    if string.sub(block, at, at + ENTRY - 1) == packed .. uuid then
      local rest = string.sub(block, 1, at - 1) .. string.sub(block, at + ENTRY)
      call('ZREM', key.backlog, block)
      if #rest > #start then call('ZADD', key.backlog, '0', rest) end
      count(part, -1)
      update_first_block(part)
      return true
    end
  end
  return false
end

-- Remove about `limit` jobs from one partition, or from all if `name` is nil. Call `each` with
-- every job's partition key and id.
local function purge(name, limit, each)
  local from, to = '-', '+'
  if name then from, to = range_of(name) end
  local blocks = call('ZRANGEBYLEX', key.backlog, from, to, 'LIMIT', 0, math.ceil(limit / BLOCK))
  for _, block in ipairs(blocks) do
    call('ZREM', key.backlog, block)
    local ends, part = string.find(block, NUL, 1, true), nil
    for at = ends + 1, #block, ENTRY do
      part = each(string.sub(block, 1, ends - 1), unpack_uuid(block, at + POSITION))
    end
    count(part, -(#block - ends) / ENTRY)
    update_first_block(part)
  end
end

return { add = add, compact = compact, add_entries = add_entries, ids = ids,
         unpack_block = unpack_block, leave = leave, purge = purge }
