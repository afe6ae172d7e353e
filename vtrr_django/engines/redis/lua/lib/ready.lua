-- Shared: read a partition's ready jobs. Both keys are sorted sets ordered by member, so each
-- partition is one range. Positions and UUIDs are stored as bytes.
--
-- NEEDS    clock
-- USES     backlog
-- KEYS     line
--
-- line     partition key, NUL, position, id type, id
-- backlog  partition key, NUL, then up to 100 (position, UUID) entries with priority 0. Each takes
--          23 bytes instead of 140. Blocks are unpacked into `line` as they reach the front.

local NUL = '\0'
local POSITION, IS_UUID, IS_TEXT = 7, 'u', 't' -- Bytes per position, and id type markers.

local function range_of(name)
  return '[' .. name .. NUL, '(' .. name .. '\1'
end

local function unpack_uuid(member, from)
  local a, b, c, d, e, f, g, h, i, j, k, l, m, n, o, p = string.byte(member, from, from + 15)
  -- Each conversion is slow, so it takes several bytes.
  return string.format('%08x-%04x-%04x-%04x-%06x%06x', ((a * 256 + b) * 256 + c) * 256 + d,
    e * 256 + f, g * 256 + h, i * 256 + j, (k * 256 + l) * 256 + m, (n * 256 + o) * 256 + p)
end

local function id_of(member, name_length)
  local from = name_length + POSITION + 2
  if string.sub(member, from, from) == IS_TEXT then return string.sub(member, from + 1) end
  return unpack_uuid(member, from + 1)
end

-- Decode the position at `from` into its precedence (100 - priority) and tick.
local function read_position(member, from)
  local precedence, a, b, c, d, e, f = string.byte(member, from, from + POSITION - 1)
  return precedence, ((((a * 256 + b) * 256 + c) * 256 + d) * 256 + e) * 256 + f
end

-- Return whether a member of `line` comes before its partition's packed jobs. This compares
-- numbers, because Lua's string order depends on the server's locale.
local function goes_before(member, part)
  if part.first_packed == '-' then return false end -- The counts are corrupt. See unpack_block().
  local precedence, tick = read_position(member, #part.name + 2)
  local backlogs = tonumber(string.sub(part.first_packed, 1, 2), 16)
  if precedence ~= backlogs then return precedence < backlogs end
  return tick < tonumber(string.sub(part.first_packed, 3), 16)
end

-- Return a partition's first `count` ready jobs, unpacking blocks as needed.
local function first_ready(part, count)
  local from, to = range_of(part.name)
  local first = call('ZRANGEBYLEX', key.line, from, to, 'LIMIT', '0', text(count))
  while part.packed > 0 and not (first[count] and goes_before(first[count], part)) do
    backlog().unpack_block(part)
    first = call('ZRANGEBYLEX', key.line, from, to, 'LIMIT', 0, count)
  end
  return first
end
