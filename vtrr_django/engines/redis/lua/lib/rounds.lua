-- Module: advance the queue's virtual time, and end rounds. See domain/leasing/rounds.py.
--
-- NEEDS    partitions
-- KEYS     current_virtual_time queue round
--
-- round  sorted set: the partitions in the current round, scored by the queue's virtual time

local ROUND_SIZE, NUDGE, ROUND_WIDTH = 10, 1e-14, 1e-13

-- The set of members' keys, and its size. They are only valid while there is a change to save.
local members, size

local function round_start(tag) return tag * (1 - ROUND_WIDTH) end

local function without_nudge(tag, previous)
  local rounded = tag * 4097 - (tag * 4097 - tag)
  return rounded - previous > 0 and rounded or tag
end

local function load_members()
  -- An older worker leaves this key behind when it changes the virtual time.
  local found = call('ZRANGEBYSCORE', key.round, text(virtual_time), text(virtual_time))
  members, size = {}, #found
  for _, name in ipairs(found) do members[name] = true end
end

local function write()
  local scored = {}
  for name in pairs(members) do
    scored[#scored + 1] = text(virtual_time)
    scored[#scored + 1] = name
  end
  call('DEL', key.round)
  call_with_pairs('ZADD', key.round, scored)
  call('SET', key.current_virtual_time, text(virtual_time))
end

-- Add a partition to the round. Return false if it is a member already.
local function join(part)
  if not save_round then load_members() end
  if members[part.name] then return false end
  members[part.name] = true
  size = size + 1
  save_round = write
  return true
end

local function advance(part, to)
  if to <= current_virtual_time() then return end
  if virtual_time < round_start(to) then
    members, size = {}, 0
    save_round = write
  end
  join(part)
  virtual_time = to
  save_round = write
end

-- Return the lowest virtual time above `tag` of a waiting partition, or nil.
local function tag_after(tag)
  local above = '(' .. text(tag)
  local found = call('ZRANGEBYSCORE', key.queue, above, '+inf', 'WITHSCORES', 'LIMIT', 0, 1)
  return tonumber(found[2] or '')
end

-- Add a partition to the round if its job had the current `tag`. See rounds.after_joining().
local function serve(part, tag)
  if tag ~= virtual_time or not join(part) then return end
  if size >= 2 * ROUND_SIZE then
    local passed = measured and tag_after(part.virtual_time) or part.virtual_time
    advance(part, passed * (1 + NUDGE))
  elseif size == ROUND_SIZE then
    advance(part, virtual_time * (1 + NUDGE))
  end
end

return { advance = advance, serve = serve, without_nudge = without_nudge }
