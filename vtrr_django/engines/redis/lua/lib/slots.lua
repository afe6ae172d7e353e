-- Module: count the worker slots that partitions hold, for COST="runtime" and RESERVE.
--
-- NEEDS    meta
-- USES     cost loads
-- KEYS     prefetched inflight queue
--
-- A leased job holds one slot, except that the jobs of a prefetch share one. They have the same
-- `claimed` time in `lease_info`.
--
-- prefetched  hash: partition key -> "claimed count ..." for each prefetch with 2+ of its jobs.
--             The field NUL has the totals for all partitions together.

local FRONT_SIZE = 4
local ALL, loaded, changed, heads, expected = NUL, {}, {}, {}, 1

local function prefetches_of(name)
  if not loaded[name] then
    local counts = {}
    for claimed, count in string.gmatch(call('HGET', key.prefetched, name) or '', '(%d+) (%d+)') do
      counts[claimed] = tonumber(count)
    end
    loaded[name] = counts
  end
  return loaded[name]
end

-- Return the number of slots that `leased` jobs hold.
local function count_slots(name, leased)
  if leased == 0 and name ~= ALL then return 0 end
  local jobs, prefetches = 0, 0
  for _, count in pairs(prefetches_of(name)) do jobs, prefetches = jobs + count, prefetches + 1 end
  if jobs <= leased then return leased - jobs + prefetches end
  loaded[name], changed[name] = {}, true -- An older worker has ended some of those leases.
  return leased
end

local function save_prefetches()
  for name in pairs(changed) do
    local fields = {}
    for claimed, count in pairs(loaded[name]) do
      if count > 1 then fields[#fields + 1] = claimed .. ' ' .. count end
    end
    if fields[1] then
      call('HSET', key.prefetched, name, table.concat(fields, ' '))
    else
      call('HDEL', key.prefetched, name)
    end
  end
  changed = {}
end

local function change(name, claimed, by)
  local counts = prefetches_of(name)
  local count = (counts[claimed] or 0) + by
  if count > 1 or counts[claimed] then changed[name] = true end
  counts[claimed] = count > 0 and count or nil
end

-- Record that jobs' leases have begun (1) or ended (-1). Each job has its `claimed` time as text.
local function record(jobs, by)
  for _, job in ipairs(jobs) do
    change(job.name, job.claimed, by)
    if rule_cap then change(ALL, job.claimed, by) end
  end
  save_prefetches()
end

local function count_busy()
  return count_slots(ALL, call('ZCARD', key.inflight))
end

-- Return how many slots a partition holds, without the `slot` being filled, so that all of that
-- slot's jobs are chosen like its first. The scheduler sets `held` and `slots`.
local function held_by(part, slot)
  if not part.held then
    part.held, part.slots = count_slots(part.name, part.leased), {}
  end
  return part.held - (part.slots[slot] and 1 or 0)
end

local function fill(part, slot)
  part.held = held_by(part, slot) + 1
  part.slots[slot] = true
end

-- Describe a member of `queue`. It has no `part` if the scheduler must repair it first.
local function read_entry(id, tag, slot)
  heads[id] = heads[id] or read_meta(id)
  local part = heads[id] and partition_of(heads[id].name)
  local entry = { id = id, tag = tag, job = heads[id], held = 0 }
  if part and part.head == id then
    entry.part, entry.held, entry.share = part, held_by(part, slot), share_of(part)
  else
    heads[id] = nil
  end
  return entry
end

-- Return at most `most` entries in the order of their tags, up to the first that holds no slot.
local function read_front(slot, most)
  local front = {}
  while true do
    local count = math.max(expected, 2 * #front) -- A prefetch's next job usually needs as many.
    local entries = call('ZRANGE', key.queue, #front, #front + count - 1, 'WITHSCORES')
    for index = 1, #entries, 2 do
      local entry = read_entry(entries[index], tonumber(entries[index + 1]), slot)
      front[#front + 1] = entry
      if entry.held == 0 or #front == most then return front end
    end
    if #entries < 2 * count then return front end
  end
end

-- See fairness.contenders().
local function read_contenders(slot)
  local front = read_front(slot, FRONT_SIZE + 1)
  if #front <= FRONT_SIZE or front[#front].held == 0 then return front end
  front[#front] = nil
  for _, part in ipairs(loads().least_loaded(slot)) do
    front[#front + 1] = read_entry(part.head, virtual_time_of(part), slot)
  end
  return front
end

-- Return the entries that compete, and the index of the one to lease. See fairness.choose().
local function choose(slot, reserved)
  local front = reserved and read_front(slot, math.huge) or read_contenders(slot)
  local last = front[#front]
  expected = #front + 1
  if not last then return front, nil end
  if reserved or not last.part then return front, last.held == 0 and #front or nil end
  local least = math.huge
  for _, one in ipairs(front) do least = math.min(least, (one.held + 1) / one.share) end
  local idle = last.held == 0 and 1 / last.share or math.huge
  for index, one in ipairs(front) do
    local counted = one.held - (cost().is_quick(one.part) and 1 or 0)
    if counted / one.share < least and one.held / one.share < idle then return front, index end
  end
end

return { record = record, count_slots = count_slots, count_busy = count_busy, fill = fill,
         held_by = held_by, choose = choose }
