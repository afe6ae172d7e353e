-- Module: scheduled jobs, indexed so that one partition's due jobs don't hide another's.
--
-- NEEDS    meta
-- KEYS     scheduled due due_groups held
--
-- scheduled   sorted set: id, scored by its due time in seconds
-- due         sorted set, ordered by member: group, due time (16 hex digits of microseconds), id. A
--             group is a partition key, NUL and the 2 hex digits of a position's priority.
-- due_groups  sorted set: group, scored by the time of its next turn
-- held        hash: id -> its score in `scheduled`. While they are equal, it waits for a lock.
--
-- Only `scheduled` is authoritative. Older workers don't update the others, so a job that they
-- scheduled only runs in due order, and an entry that they left behind is dropped when it is due.

local TIME = 16

local function group_of(job)
  return job.name .. NUL .. string.sub(job.position or '64', 1, 2)
end

local function member_at(group, seconds)
  return group .. string.format('%016x', math.floor(tonumber(seconds) * 1e6 + 0.5))
end

-- Schedule jobs. Each has an id, a name, a position and a `due` time in microseconds. One that
-- waits for a lock also has `is_held`.
local function add(jobs)
  local scores, members, earliest = {}, {}, {}
  for index, job in ipairs(jobs) do
    local group, seconds, part = group_of(job), text(job.due / 1e6), partition_of(job.name)
    scores[2 * index - 1], scores[2 * index] = seconds, job.id
    members[2 * index - 1], members[2 * index] = '0', member_at(group, seconds) .. job.id
    earliest[group] = math.min(earliest[group] or job.due, job.due)
    part.scheduled = part.scheduled + 1
    if job.is_held then call('HSET', key.held, job.id, seconds) end
  end
  call('ZADD', key.scheduled, unpack(scores))
  call('ZADD', key.due, unpack(members))
  for group, due in pairs(earliest) do
    call('ZADD', key.due_groups, 'LT', text(due / 1e6), group)
  end
end

-- Set a group's next turn. If it has more due jobs, it goes behind the groups that are waiting.
local function next_turn(group)
  local first = call('ZRANGEBYLEX', key.due, '[' .. group, '(' .. group .. 'g', 'LIMIT', 0, 1)[1]
  if not first then return call('ZREM', key.due_groups, group) end
  local due = tonumber(string.sub(first, #group + 1, #group + TIME), 16) or now
  call('ZADD', key.due_groups, text(math.max(due, now) / 1e6), group)
end

-- Unschedule a job that is due at `seconds`, and return its group.
local function unschedule(job, seconds)
  local group, part = group_of(job), partition_of(job.name)
  call('ZREM', key.scheduled, job.id)
  call('ZREM', key.due, member_at(group, seconds) .. job.id)
  part.scheduled = math.max(0, part.scheduled - 1)
  return group
end

-- Unschedule a job, and return whether it was scheduled.
local function remove(job)
  local seconds = call('ZSCORE', key.scheduled, job.id)
  if seconds then next_turn(unschedule(job, seconds)) end
  return seconds ~= false
end

-- Unschedule the `limit` jobs that have been due longest, and divide as many again between the
-- groups that still have due jobs. Return the jobs, and the number of entries handled.
local function remove_due(limit)
  if call('EXISTS', key.scheduled) == 0 and call('EXISTS', key.due) == 1 then
    call('UNLINK', key.due, key.due_groups)
  end
  local jobs, groups, timestamp = {}, {}, text(now / 1e6)
  local function remove_job(id, seconds)
    local job = read_meta(id)
    if not job then return call('ZREM', key.scheduled, id) end
    jobs[#jobs + 1] = job
    groups[unschedule(job, seconds)] = true
  end

  local oldest =
    call('ZRANGEBYSCORE', key.scheduled, '-inf', timestamp, 'WITHSCORES', 'LIMIT', 0, limit)
  for index = 1, #oldest, 2 do remove_job(oldest[index], oldest[index + 1]) end
  local handled = #oldest / 2
  local waiting = call('ZRANGEBYSCORE', key.due_groups, '-inf', timestamp, 'LIMIT', 0, limit)
  for _, group in ipairs(waiting) do
    local members = call('ZRANGEBYLEX', key.due, '[' .. group,
      '(' .. member_at(group, (now + 1) / 1e6), 'LIMIT', 0, math.floor(limit / #waiting))
    for _, member in ipairs(members) do
      local id = string.sub(member, #group + TIME + 1)
      local seconds = call('ZSCORE', key.scheduled, id)
      call('ZREM', key.due, member)
      if seconds and tonumber(seconds) <= now / 1e6 then remove_job(id, seconds) end
    end
    groups[group], handled = true, handled + #members
  end
  for group in pairs(groups) do next_turn(group) end
  return jobs, handled
end

return { add = add, remove = remove, remove_due = remove_due }
