-- Shared: check new jobs for conflicts and store them.
--
-- NEEDS    meta positions
-- USES     records backlog delays receiving
-- KEYS     task meta inflight_task finished msg_id line
--
-- jobs     Each job ends with \30. Its fields are separated by \31: id, partition key, weight,
--          priority, due time (microseconds, "+" and a delay, or ""), task JSON, receipt (see
--          receiving.lua), enqueue time (microseconds, or "" for now), given (0|1), parent_id,
--          msg_id, delivery count. The last four are "" if the job needs no `details`.
-- shares   For each partition: its key, \31, the value from SHARES, \30

local FIELD = '([^\31\30]*)\31'
local JOB = string.rep(FIELD, 11) .. '(%d*)\30'
local MIN_BLOCK = 16 -- The minimum number of jobs worth packing into a block.

-- Read a list of ids, each ended by \30, as a set.
local function set_of(ids)
  local set = {}
  for id in string.gmatch(ids, '([^\30]+)\30') do set[id] = true end
  return set
end

local function is_live(id)
  return call('HEXISTS', key.task, id) + call('HEXISTS', key.inflight_task, id) > 0
end

local function is_repeated(id, receipt)
  return receipt ~= '' and receiving().is_repeated(id, receipt)
end

-- Return the existing job with this id or msg_id, in the format of find_jobs.lua.
local function find_conflict(index, id, given, msg_id, ignored, rerun)
  local other, live, ended = nil, true, nil
  if given == '1' then
    if is_live(id) then
      other = id
    elseif not (rerun or ignored[id]) then
      ended = call('ZSCORE', key.finished, 'i' .. id)
      if ended then other, live = id, false end
    end
  end
  if not other and msg_id ~= '' then
    other = call('HGET', key.msg_id, msg_id)
    if other then
      live = is_live(other)
      if not live and (ignored[other] or is_unique(msg_id)) then other = nil end
    end
    ended = not live and call('ZSCORE', key.finished, 'm' .. msg_id)
  end
  if not other then return nil end
  if not live then return { index, 'ended', other, '', ended or '' } end
  local meta = read_meta(other)
  return { index, 'live', other, meta and meta.name or '',
    call('HGET', key.task, other) or call('HGET', key.inflight_task, other) or '' }
end

-- Return the conflicts for `jobs`, except ended jobs in `ignored`. With `rerun`, finished jobs
-- match only by msg_id.
local function find_conflicts(jobs, ignored, rerun)
  local found, index = {}, 0
  for id, _, _, _, _, _, receipt, _, given, _, msg_id in string.gmatch(jobs, JOB) do
    if given ~= '' and not is_repeated(id, receipt) then
      found[#found + 1] = find_conflict(index, id, given, msg_id, ignored, rerun)
    end
    index = index + 1
  end
  return found
end

-- Buffered writes. Combining them is faster, because calls take most of the time.
local chunk

local function flush(min_size)
  if chunk and #chunk.task < min_size then return end
  if chunk then
    call('HSET', key.task, unpack(chunk.task))
    call('HSET', key.meta, unpack(chunk.meta))
    for index = 1, #chunk.receipts, 2 do
      receiving().add(chunk.receipts[index], chunk.receipts[index + 1])
    end
    if #chunk.scheduled > 0 then delays().add(chunk.scheduled) end
  end
  chunk = nil
end

local function add(list, field, value)
  list[#list + 1] = field
  list[#list + 1] = value
end

local function store_details(id, given, parent, msg_id, deliveries)
  flush(0) -- Write the task first, so that Redis can reject it if it is out of memory.
  records().write_details(id, { deliveries = tonumber(deliveries) or 0, given = given,
    parent = parent, msg_id = msg_id })
  if msg_id ~= '' then call('HSET', key.msg_id, msg_id, id) end
  call('ZREM', key.finished, 'i' .. id, 'm' .. msg_id)
end

-- Make a partition's new jobs ready, packing them if there are enough.
local function make_ready(part, jobs)
  if #jobs >= 2 * MIN_BLOCK and jobs.plain then
    backlog().add(part, jobs)
  else
    for from = 1, #jobs, 2000 do
      local members = {}
      for index = from, math.min(#jobs, from + 1999), 2 do
        add(members, '0', member_of(part.name, jobs[index], jobs[index + 1]))
      end
      call('ZADD', key.line, unpack(members))
    end
  end
  part.ready = part.ready + #jobs / 2
  refresh(part)
end

-- Store `jobs`, except those whose index is in `skip`.
local function store(jobs, shares, skip)
  local by_partition, index, has_begun = {}, -1, false
  for id, name, weight, priority, due, task, receipt, created, given, parent, msg_id, deliveries in
    string.gmatch(jobs, JOB) do
    index = index + 1
    -- Custom ids were already checked. Generated ids exist only if the client repeated the command.
    local is_new = not skip[index] and (given == '1' or call('HEXISTS', key.meta, id) == 0)
    if is_new and not is_repeated(id, receipt) then
      if receipt ~= '' and not has_begun then
        receiving().begin()
        has_begun = true
      end
      if given == '1' then receiving().retire(id) end
      chunk = chunk or { task = {}, meta = {}, scheduled = {}, receipts = {} }
      if receipt ~= '' then add(chunk.receipts, id, receipt) end
      local part, position = partition_of(name), next_position(tonumber(priority))
      add(chunk.task, id, task)
      if created == '' and given ~= '' then created = text(EPOCH + 10 * sequence) end
      local more = (created ~= '' and ',' .. created or '') .. (given ~= '' and ',+' or '')
      add(chunk.meta, id, weight .. ',' .. position .. more .. ':' .. name)
      local after = string.match(due, '^%+(%d+)$')
      local wait = after and tonumber(after) or (tonumber(due) or now) - now
      if wait <= 0 then
        by_partition[part] = by_partition[part] or { plain = true }
        add(by_partition[part], position, id)
        if priority ~= '0' or not pack_uuid(id) then by_partition[part].plain = false end
      else
        table.insert(chunk.scheduled, { id = id, name = name, position = position, due = now + wait })
      end
      if given ~= '' then store_details(id, given, parent, msg_id, deliveries) end
      flush(2000)
    end
  end
  if chunk then flush(0) end
  for name, share in string.gmatch(shares, '([^\31\30]*)\31([^\31\30]*)\30') do
    local part = partition_of(name)
    if part.declared ~= share then
      part.declared = share
      save_settings(part)
    end
  end
  for part, ready_jobs in pairs(by_partition) do make_ready(part, ready_jobs) end
end
