-- Module: chunks packed by Python, whose `task` and `meta` records are already written.
--
-- NEEDS    partitions
-- USES     backlog
--
-- A chunk is "<share or -> <length of the key> <partition key><entries>". See ready.lua.

-- Return the partition key, the declared share (or "-") and the entries.
local function read(encoded)
  local share, length, rest = string.match(encoded, '^(%S+) (%d+) (.*)$')
  return string.sub(rest, 1, tonumber(length)), share, string.sub(rest, tonumber(length) + 1)
end

local function add(encoded)
  local name, share, entries = read(encoded)
  local part = partition_of(name)
  if share ~= '-' and share ~= part.declared then
    part.declared = share
    save_settings(part)
  end
  part.ready = part.ready + backlog().add_entries(part, entries)
  refresh(part)
end

local function ids(encoded)
  local _, _, entries = read(encoded)
  return backlog().ids(entries)
end

return { add = add, ids = ids }
