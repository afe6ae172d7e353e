-- Shared: choose and lease jobs in fair order.
--
-- NEEDS    finish
-- USES     legacy cost rates
-- KEYS     current_virtual_time queue line task inflight inflight_task lease lease_info details
--          timeouts attempts blocked

local ADOPTIONS, UNBLOCKED = 500, 100

-- Remove a partition's next job from the ready jobs, and advance the virtual times.
local function take(job, part, tag)
  was_empty = was_empty or false
  call('ZREM', key.queue, job.id)
  local first = first_ready(part, 2)
  if first[1] then call('ZREM', key.line, first[1]) end -- It may have been deleted manually.
  part.head, part.leased, part.ready = '', part.leased + 1, part.ready - 1
  virtual_time = math.max(virtual_time, tag)
  job.cost = job.weight
  if measured then
    job.task = call('HGET', key.task, job.id)
    job.cost = cost().first_charge(job)
  end
  local next_tag = tag + job.cost / share_of(part)
  part.virtual_time, part.time_changed = next_tag, true
  if part.limits then rates().spend(part) end
  refresh(part, first[2])
  -- refresh() raises the tag to the queue's time, but the partition may still be owed turns.
  if virtual_time_of(part) > next_tag then move(part, next_tag) end
end

-- Return when a blocked partition must next be checked, or nil.
local function next_unblock()
  return tonumber(call('ZRANGE', key.blocked, 0, 0, 'WITHSCORES')[2] or '')
end

-- Return a batch of the partitions that are due to be checked.
local function due_partitions()
  return call('ZRANGEBYSCORE', key.blocked, '-inf', text(now), 'LIMIT', 0, UNBLOCKED)
end

-- Store the leases and return the jobs' tasks.
local function save_leases(jobs, expires, worker, token)
  local ids, taken, ends, tokens, infos = {}, {}, {}, {}, {}
  for index, job in ipairs(jobs) do
    local pair = 2 * index - 1
    ids[index] = job.id
    ends[pair], ends[pair + 1] = expires, job.id
    tokens[pair], tokens[pair + 1] = job.id, token .. index
    infos[pair], infos[pair + 1] =
      job.id, string.format('%d %.17g %s', now, measured and job.cost or 0, worker)
  end
  local tasks = call('HMGET', key.task, unpack(ids))
  for index, id in ipairs(ids) do
    tasks[index] = tasks[index] or '' -- A missing task must not fail the other leases.
    taken[2 * index - 1], taken[2 * index] = id, tasks[index]
  end
  call('HDEL', key.task, unpack(ids))
  call('HSET', key.inflight_task, unpack(taken))
  call('ZADD', key.inflight, unpack(ends))
  call('HSET', key.lease, unpack(tokens))
  call('HSET', key.lease_info, unpack(infos))
  return tasks
end

-- Lease up to `n` jobs; return for each: id, task, meta, timeouts, details, attempts ("" where
-- there are none), token.
local function lease(n, worker, seconds, token)
  local jobs, adoptions, adopted = {}, 0, nil
  local before = current_virtual_time()
  while #jobs < n and adoptions < ADOPTIONS do
    local front = call('ZRANGE', key.queue, 0, 0, 'WITHSCORES')
    if #front == 0 then break end
    local job = read_meta(front[1])
    local part = job and partition_of(job.name)
    if part and part.head == job.id and part.limits and rates().blocked_until(part) then
      call('ZREM', key.queue, job.id) -- A process with other settings made it eligible.
      refresh(part)
      adoptions = adoptions + 1
    elseif part and part.head == job.id then
      take(job, part, tonumber(front[2]))
      jobs[#jobs + 1] = job
    else
      part = legacy().adopt(front[1])
      if part and part.head ~= '' then adopted = adopted or part end
      adoptions = adoptions + 1
    end
  end
  -- An empty reply would make the worker treat the queue as idle.
  if #jobs == 0 and adopted and adoptions == ADOPTIONS then
    jobs[1] = read_meta(adopted.head)
    take(jobs[1], adopted, virtual_time_of(adopted))
  end
  if #jobs == 0 then return {} end
  if virtual_time ~= before then call('SET', key.current_virtual_time, text(virtual_time)) end
  local tasks = save_leases(jobs, text((now + seconds * 1e6) / 1e6), worker, token)
  local reply = {}
  for index, job in ipairs(jobs) do
    local timeouts, details, log = '', '', ''
    if job.has_details then
      timeouts = call('HGET', key.timeouts, job.id) or ''
      details = call('HGET', key.details, job.id) or ''
      log = call('HGET', key.attempts, job.id) or ''
    end
    local fields = { job.id, tasks[index], job.meta, timeouts, details, log, token .. index }
    for _, field in ipairs(fields) do reply[#reply + 1] = field end
  end
  return reply
end
