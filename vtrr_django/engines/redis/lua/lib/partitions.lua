-- Shared: partitions' settings, eligibility and virtual times, and the busy period.
--
-- NEEDS    ready
-- USES     rates loads
-- KEYS     queue current_virtual_time partition_virtual_time partition settings waiting inflight
--          line backlog state limits prefetched round load load_member
--
-- partition  hash: key -> "leased ready scheduled packed first_packed head". `packed` counts the
--            ready jobs in blocks, and `first_packed` is the first one's position or "-". `head` is
--            the partition's job in `queue`, or "" if the partition is not eligible.
-- settings   hash: key -> "share declared_share limit paused", unless it is the default "- 1 - 0"
-- waiting    sorted set: key, scored by the tick of its first ready job

-- Corrupt values are treated as missing. An error would not roll back earlier writes, and one
-- corrupt partition would block all the others.

-- The partitions loaded by this call. save() writes them back.
local touched = {}
local any_settings

-- Whether no job could be leased when this call first made a partition eligible. save() then wakes
-- the idle workers. Otherwise they have been woken already.
local was_empty

-- Whether a partition has started to wait for its rate. Idle workers must learn for how long.
local newly_blocked

-- The function that saves the queue's virtual time and its round, if rounds.lua has changed them.
local save_round

local function partition_of(name)
  local part = touched[name]
  if part then return part end
  part = { name = name, leased = 0, ready = 0, scheduled = 0, packed = 0, first_packed = '-',
           head = '', share = '-', declared = '1', limit = '-', paused = '0' }
  local record = call('HGET', key.partition, name)
  local leased, ready, scheduled, packed, first_packed, head =
    string.match(record or '', '^(%d+) (%d+) (%d+) (%d+) (%S+) (.*)$')
  if head then
    part.leased, part.ready = tonumber(leased), tonumber(ready)
    part.scheduled, part.packed = tonumber(scheduled), tonumber(packed)
    part.first_packed, part.head = first_packed, head
  end
  if any_settings == nil then any_settings = call('EXISTS', key.settings, key.limits) > 0 end
  local settings = any_settings and call('HGET', key.settings, name)
  local share, declared, limit, paused =
    string.match(settings or '', '^(%S+) (%S+) (%S+) (%d)$')
  if paused then part.share, part.declared, part.limit, part.paused = share, declared, limit, paused end
  local limits = any_settings and call('HGET', key.limits, name)
  if limits or has_plans or rule_rate ~= '-' then rates().load(part, limits) end
  touched[name] = part
  return part
end

local function virtual_time_of(part)
  if not part.virtual_time then
    part.virtual_time = tonumber(call('HGET', key.partition_virtual_time, part.name) or '') or 0
  end
  return part.virtual_time
end

local function share_of(part)
  return tonumber(part.share) or tonumber(part.declared) or 1
end

local function has_room(part)
  local limit = tonumber(part.limit) or (limit_varies and part.limits.declared_limit) or rule_limit
  if rule_cap then limit = limit and math.min(limit, rule_cap) or rule_cap end
  return not limit or part.leased < limit
end

-- Recompute a partition's eligibility. `first` is its first member of `line`, if already known.
local function refresh(part, first)
  if part.ready == 0 then
    first = nil
  else
    first = first or first_ready(part, 1)[1]
    if not first then part.ready = 0 end -- The count was corrupt.
  end
  local id, may_run = '', first and part.paused == '0'
  if part.limits then
    local blocked, is_new = rates().block(part, may_run)
    may_run, newly_blocked = may_run and not blocked, newly_blocked or is_new
  end
  if may_run and has_room(part) then id = id_of(first, #part.name) end
  if id == part.head and id ~= '' then return end
  part.first = first or false -- save() uses this to update `waiting`.
  if id == part.head then return end
  if part.head ~= '' then
    call('ZREM', key.queue, part.head)
  else
    -- A reserved slot is idle although other partitions are eligible.
    if rule_cap and part.leased == 0 then was_empty = true end
    if was_empty == nil then was_empty = call('EXISTS', key.queue) == 0 end
    part.virtual_time = math.max(virtual_time_of(part), current_virtual_time())
    part.time_changed = true
  end
  if id ~= '' then call('ZADD', key.queue, text(virtual_time_of(part)), id) end
  part.head = id
end

-- Set a partition's virtual time, which is also its next job's score in `queue`.
local function move(part, tag)
  part.virtual_time, part.time_changed = tag, true
  if part.head ~= '' then call('ZADD', key.queue, text(tag), part.head) end
end

local function save_settings(part)
  if part.share == '-' and part.declared == '1' and part.limit == '-' and part.paused == '0' then
    call('HDEL', key.settings, part.name)
  else
    call('HSET', key.settings, part.name,
      part.share .. ' ' .. part.declared .. ' ' .. part.limit .. ' ' .. part.paused)
  end
end

-- Reset all virtual times if no job is ready or leased.
local function end_busy_period()
  if call('EXISTS', key.line, key.backlog, key.inflight, key.queue) == 0 then
    -- UNLINK frees a large hash without blocking Redis.
    call('UNLINK', key.partition_virtual_time, key.current_virtual_time, key.prefetched, key.round,
      key.load, key.load_member)
    virtual_time = 1
    save_round = nil
    for _, part in pairs(touched) do part.virtual_time, part.time_changed = 0, false end
  end
end

-- Run a command that takes pairs, a thousand of them at a time.
local function call_with_pairs(command, where, pairs_)
  for from = 1, #pairs_, 2000 do
    call(command, where, unpack(pairs_, from, math.min(#pairs_, from + 1999)))
  end
end

local function save()
  local records, times, waiting = {}, {}, {}
  for name, part in pairs(touched) do
    records[#records + 1] = name
    records[#records + 1] = string.format('%d %d %d %d %s %s', part.leased, part.ready,
      part.scheduled, part.packed, part.first_packed, part.head)
    if part.time_changed then
      times[#times + 1] = name
      times[#times + 1] = text(part.virtual_time)
    end
    if part.first then
      local _, tick = read_position(part.first, #name + 2)
      waiting[#waiting + 1] = text(tick)
      waiting[#waiting + 1] = name
    elseif part.first == false then
      call('ZREM', key.waiting, name)
    end
  end
  call_with_pairs('HSET', key.partition, records)
  call_with_pairs('HSET', key.partition_virtual_time, times)
  call_with_pairs('ZADD', key.waiting, waiting)
  if save_round then save_round() end
  if measured and records[1] and call('EXISTS', key.load) == 1 then loads().save() end
  if sequence then call('HSET', key.state, 'sequence', text(sequence)) end
  -- An ACL may forbid PUBLISH. Workers then find the jobs by polling.
  if newly_blocked or (was_empty and call('EXISTS', key.queue) == 1) then
    redis.pcall('PUBLISH', key.queue, '')
  end
end
