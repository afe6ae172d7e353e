-- Module: index the eligible partitions by the slots that they hold, for COST="runtime".
--
-- NEEDS    meta
-- USES     slots
-- KEYS     load load_member queue state
--
-- load         sorted set: "tag head NUL score NUL key", scored by slots per share. Partitions with
--              equal scores are in the same order as in `queue`.
-- load_member  hash: partition key -> its member of `load`
--
-- The first lease that needs the index creates it, so a small queue has none. Older releases don't
-- update it. A lease therefore verifies each member that it uses, and the partitions at the rank
-- "load_rank" in `queue`, which goes round.

local CHUNK = 100
local has_checked = false

-- Return a text of fixed length that sorts like the number.
local function sortable(tag)
  local mantissa, exponent = math.frexp(math.max(tag, 1e-9))
  return string.format('%04d%.0f', exponent + 1000, mantissa * 2 ^ 53)
end

local function update(part, held)
  local tag, indexed = virtual_time_of(part), part.indexed
  if indexed and indexed.held == held and indexed.tag == tag and indexed.head == part.head then
    return
  end
  local old = indexed and indexed.member or call('HGET', key.load_member, part.name)
  local score = text(held / share_of(part))
  local new = part.head ~= '' and sortable(tag) .. part.head .. NUL .. score .. NUL .. part.name
  part.indexed = { held = held, tag = tag, head = part.head, member = new }
  if new == old then return end
  if old then call('ZREM', key.load, old) end
  if new then
    call('ZADD', key.load, score, new)
    call('HSET', key.load_member, part.name, new)
  else
    call('HDEL', key.load_member, part.name)
  end
end

-- Load the next partitions to verify, or a chunk of them while some are missing from the index.
local function load_next_partitions()
  call('HDEL', key.state, '') -- Avoids an OOM error. See lease.lua.
  local indexed, eligible = call('ZCARD', key.load), call('ZCARD', key.queue)
  local rank = tonumber(call('HGET', key.state, 'load_rank') or '') or 0
  if indexed == 0 then call('UNLINK', key.load_member) end
  if indexed == 0 or rank >= eligible then rank = 0 end
  -- The ranges overlap by one, because each job that ends can move a partition forward.
  local last = rank + (indexed < eligible and CHUNK or 1)
  for _, id in ipairs(call('ZRANGE', key.queue, rank, last)) do
    local job = read_meta(id)
    if job then partition_of(job.name) end
  end
  call('HSET', key.state, 'load_rank', last)
end

-- Return the first partition in a range of scores, and its rank in `queue`.
local function first_between(min, max, slot)
  for _ = 1, CHUNK do
    local member = call('ZRANGEBYSCORE', key.load, min, max, 'LIMIT', 0, 1)[1]
    if not member then return nil end
    local part = partition_of(string.match(member, '^%Z*%z%Z*%z(.*)$') or '')
    update(part, slots().held_by(part, slot))
    local job = member == part.indexed.member and read_meta(part.head)
    local rank = job and job.name == part.name and call('ZRANK', key.queue, part.head)
    if rank then return part, rank end
    call('ZREM', key.load, member)
  end
end

-- Return the partitions that compete for a slot besides the first few. See fairness.contenders().
local function least_loaded(slot)
  if not has_checked then load_next_partitions() end
  has_checked = true
  local held_by = slots().held_by
  for _, part in pairs(touched) do update(part, held_by(part, slot)) end
  local busy, busy_rank = first_between('(0', '+inf', slot)
  local idle, idle_rank = first_between('0', '0', slot)
  if not busy or (idle and idle_rank < busy_rank) then return { idle } end
  return { busy, idle }
end

local function save_loads()
  for name, part in pairs(touched) do update(part, slots().count_slots(name, part.leased)) end
end

return { least_loaded = least_loaded, save = save_loads }
