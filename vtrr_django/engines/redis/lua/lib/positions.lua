-- Shared: allocate and encode the positions that order a partition's jobs.
--
-- NEEDS    ready
-- KEYS     state
--
-- A position has 2 hex digits for 100 - priority, and 12 for a tick. Ticks count the time at which
-- the job became ready, in units of 10 microseconds since 2020. Only make_ready.lua repeats them.

local function next_tick()
  if not sequence then sequence = tonumber(call('HGET', key.state, 'sequence') or '0') end
  sequence = math.max(sequence + 1, math.ceil((now - EPOCH) / 10))
  return sequence
end

local function next_position(priority)
  return string.format('%02x%012x', 100 - priority, next_tick())
end

-- Convert four or eight hex digits to two or four bytes.
local function bytes(hex)
  local number = tonumber(hex, 16)
  local high, low = math.floor(number / 65536), number % 65536
  local two = string.char(math.floor(low / 256), low % 256)
  if #hex == 4 then return two end
  return string.char(math.floor(high / 256), high % 256) .. two
end

local function pack_position(position)
  local high, low = tonumber(string.sub(position, 1, 6), 16), tonumber(string.sub(position, 7), 16)
  local floor = math.floor
  return string.char(floor(high / 65536), floor(high / 256) % 256, high % 256,
    floor(low / 16777216), floor(low / 65536) % 256, floor(low / 256) % 256, low % 256)
end

-- Return the 16 bytes of a lowercase UUID, or nil for any other id.
local function pack_uuid(id)
  if #id ~= 36 or string.find(id, '[^0-9a-f-]') then return nil end
  local a, b, c, d, e, f =
    string.match(id, '^(%x%x%x%x%x%x%x%x)%-(%x%x%x%x)%-(%x%x%x%x)%-(%x%x%x%x)%-(%x%x%x%x)(%x+)$')
  return f and #f == 8 and bytes(a) .. bytes(b) .. bytes(c) .. bytes(d) .. bytes(e) .. bytes(f) or nil
end

local function member_of(name, position, id)
  local uuid = pack_uuid(id)
  return name .. NUL .. pack_position(position) .. (uuid and IS_UUID .. uuid or IS_TEXT .. id)
end
