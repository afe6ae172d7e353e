-- Shared: choose and lease jobs in fair order.
--
-- NEEDS    finish
-- USES     vtrr_queue cost rates rounds slots
-- KEYS     queue line task inflight inflight_task lease lease_info details
--          timeouts attempts blocked

local ADOPTIONS, UNBLOCKED, PREFETCH_BYTES = 500, 100, 65536 -- See domain/leasing/request.py.
local MAX_OWED_JOBS = 10

-- See fairness.after_lease().
local function after_lease(tag, weight, share)
  return math.max(tag + weight / share, virtual_time - math.max(1, MAX_OWED_JOBS * weight / share))
end

-- Remove a partition's next job from the ready jobs, and advance the virtual times. `current` is
-- the smallest tag of the partitions that are waiting.
local function take(job, part, tag, current)
  was_empty = was_empty or false
  if counts_slots then slots().fill(part, job.slot) end
  call('ZREM', key.queue, job.id)
  local first = first_ready(part, 2)
  if first[1] then call('ZREM', key.line, first[1]) end -- It may have been deleted manually.
  part.head, part.leased, part.ready = '', part.leased + 1, part.ready - 1
  rounds().advance(part, current)
  part.virtual_time = tag
  local next_tag = measured and cost().after_lease(part, job.bytes or 0)
    or after_lease(tag, job.weight, share_of(part))
  next_tag = rounds().without_nudge(next_tag, tag)
  part.virtual_time, part.time_changed = next_tag, true
  if part.limits then rates().spend(part) end
  refresh(part, first[2])
  -- refresh() raises the tag to the queue's time, but the partition may still be owed turns.
  if virtual_time_of(part) > next_tag then move(part, next_tag) end
  rounds().serve(part, tag)
end

-- Return when a blocked partition must next be checked, or nil.
local function next_unblock()
  return tonumber(call('ZRANGE', key.blocked, 0, 0, 'WITHSCORES')[2] or '')
end

-- Return a chunk of the rate-limited or throttled partitions that are due to be checked.
local function due_partitions()
  return call('ZRANGEBYSCORE', key.blocked, '-inf', text(now), 'LIMIT', 0, UNBLOCKED)
end

-- Make the due partitions eligible, if they may run.
local function unblock()
  for _, name in ipairs(due_partitions()) do
    call('ZREM', key.blocked, name)
    refresh(partition_of(name))
  end
end

-- To insert into a small sorted set, Redis parses every score before the new member. Adding the
-- last member first avoids that.
local function save_expiry(ids, expires)
  local sorted, members = { unpack(ids) }, {}
  table.sort(sorted)
  for index = #sorted, 1, -1 do
    members[#members + 1] = expires
    members[#members + 1] = sorted[index]
  end
  call('ZADD', key.inflight, unpack(members))
end

-- Store the leases and return the jobs' tasks.
local function save_leases(jobs, expires, worker, token)
  local ids, taken, tokens, infos = {}, {}, {}, {}
  for index, job in ipairs(jobs) do
    local pair = 2 * index - 1
    ids[index] = job.id
    job.token = token .. text(index)
    tokens[pair], tokens[pair + 1] = job.id, job.token
    job.claimed = text(now - (counts_slots and job.slot or 0))
    local charged = measured and cost().start(partition_of(job.name)) or 0
    infos[pair], infos[pair + 1] = job.id, job.claimed .. ' ' .. text(charged) .. ' ' .. worker
  end
  if counts_slots then slots().record(jobs, 1) end
  local tasks = call('HMGET', key.task, unpack(ids))
  for index, id in ipairs(ids) do
    tasks[index] = tasks[index] or '' -- A missing task must not fail the other leases.
    taken[2 * index - 1], taken[2 * index] = id, tasks[index]
  end
  call('HDEL', key.task, unpack(ids))
  call('HSET', key.inflight_task, unpack(taken))
  save_expiry(ids, expires)
  call('HSET', key.lease, unpack(tokens))
  call('HSET', key.lease_info, unpack(infos))
  return tasks
end

-- Return the `queue` entry to lease for a slot, or nil. Also return the lowest virtual time.
local function next_entry(slot, reserved)
  if not (measured or reserved) then
    local first = call('ZRANGE', key.queue, '0', '0', 'WITHSCORES')
    local tag = tonumber(first[2] or '')
    return tag and { id = first[1], tag = tag, job = read_meta(first[1]) }, tag
  end
  local front, index = slots().choose(slot, reserved)
  local entry = front[index]
  if measured or not entry then return entry, entry and front[1].tag end
  entry.passed = front
  return entry, entry.tag
end

-- Add a job to a slot's prefetch. Return false if it is too large or of another kind.
local function admit(prefetches, slot, job, kind)
  local own = prefetches[slot]
  if own and (own.bytes + job.bytes > PREFETCH_BYTES or own.kind ~= kind) then return false end
  prefetches[slot] = { bytes = (own and own.bytes or 0) + job.bytes, kind = kind }
  return true
end

-- Lease up to `n` jobs. Return for each: id, task, meta, timeouts, details, attempts ("" if
-- missing), token. Without jobs, also return the busy slots. `demand` is ARGV[9] of lease.lua.
local function lease(n, worker, seconds, token, demand)
  local jobs, prefetches, adoptions, adopted = {}, {}, 0, nil
  local numbers = {}
  for number in string.gmatch(demand, '%S+') do numbers[#numbers + 1] = tonumber(number) end
  local unreserved = numbers[1]
  local busy = unreserved >= 0 and slots().count_busy()
  local crowded = measured and n < tonumber(call('ZCARD', key.queue))
  while #jobs < n and adoptions < ADOPTIONS do
    local slot = numbers[#jobs + 2] or #jobs
    local entry, current = next_entry(slot, busy and busy + slot >= unreserved)
    if not entry then break end
    local job = entry.job
    local part = job and partition_of(job.name)
    if part and part.head == job.id and part.limits and rates().blocked_until(part) then
      call('ZREM', key.queue, job.id) -- A process with other settings made it eligible.
      refresh(part)
      adoptions = adoptions + 1
    elseif part and part.head == job.id then
      if measured or numbers[2] then
        job.bytes = call('HSTRLEN', key.task, job.id)
        -- See fairness.prefetch_kind().
        local kind = measured and (cost().is_quick(part) or (not crowded and part.name))
        if not admit(prefetches, slot, job, kind) then break end
      end
      -- Skipped partitions don't save up turns, just like those at their limit.
      for _, other in ipairs(entry.passed or {}) do move(other.part, entry.tag) end
      job.slot = slot
      take(job, part, entry.tag, current)
      jobs[#jobs + 1] = job
    else
      part = vtrr_queue().adopt(entry.id)
      if part and part.head ~= '' then adopted = adopted or part end
      adoptions = adoptions + 1
    end
  end
  -- An empty reply would make the worker treat the queue as idle.
  if #jobs == 0 and adopted and adoptions == ADOPTIONS then
    jobs[1] = read_meta(adopted.head)
    jobs[1].slot = 0
    take(jobs[1], adopted, virtual_time_of(adopted), virtual_time_of(adopted))
  end
  if #jobs == 0 then return {}, busy end
  local tasks = save_leases(jobs, text((now + seconds * 1e6) / 1e6), worker, token)
  local reply = {}
  for index, job in ipairs(jobs) do
    local timeouts, details, log = '', '', ''
    if job.has_details then
      timeouts = call('HGET', key.timeouts, job.id) or ''
      details = call('HGET', key.details, job.id) or ''
      log = call('HGET', key.attempts, job.id) or ''
    end
    local at = 7 * (index - 1)
    reply[at + 1], reply[at + 2], reply[at + 3] = job.id, tasks[index], job.meta
    reply[at + 4], reply[at + 5], reply[at + 6], reply[at + 7] = timeouts, details, log, job.token
  end
  return reply
end
