-- Module: write and delete a job's records.
--
-- NEEDS    meta positions receipt
-- USES     backlog
-- KEYS     task meta details msg_id finished timeouts line attempts lease_info held
--
-- task      hash: id -> JSON {"task_name": ..., "args": ..., "kwargs": ...}, never decoded in Lua
-- details   hash: id -> "delivery_count given parent_id msg_id", if any is set. `given` is 1 for a
--           custom id.
-- timeouts  hash: id -> the number of expired leases
-- msg_id    hash: msg_id -> id
-- finished  sorted set: "i" + custom id and "m" + msg_id of ended jobs, scored by the time of their
--           outbox entry, and "r" + id if they failed or have a result. Also "e" + the name of each
--           bulk enqueue that another process recovered.

local function write_meta(job, at)
  local created = ''
  if job.has_details or at ~= ready_since(job) then created = ',' .. text(at) end
  if job.has_details then created = created .. ',+' end
  call('HSET', key.meta, job.id,
    string.format('%d,%s%s:%s', job.weight, job.position, created, job.name))
end

-- Make a job ready at a position, or else behind its partition's other jobs. The caller refreshes
-- the partition.
local function join(job, position)
  local part = partition_of(job.name)
  local at = created_at(job)
  job.position = position or next_position(priority_of(job))
  write_meta(job, at)
  call('ZADD', key.line, '0', member_of(job.name, job.position, job.id))
  part.ready = part.ready + 1
  return part
end

local function restore_position(job)
  write_meta(job, created_at(job))
  call('ZADD', key.line, '0', member_of(job.name, job.position, job.id))
  local part = partition_of(job.name)
  part.ready = part.ready + 1
end

-- Remove a job from the ready jobs, and return whether it was ready.
local function leave(job)
  local part = partition_of(job.name)
  local gone = job.position and
    call('ZREM', key.line, member_of(job.name, job.position, job.id)) == 1
  if not gone and job.position and part.packed > 0 then
    gone = backlog().leave(part, job.position, job.id)
  end
  if gone then part.ready = part.ready - 1 end
  return gone
end

local function read_details(id)
  local record = call('HGET', key.details, id) or ''
  local deliveries, given, parent, msg_id = string.match(record, '^(%d+) (%d) (%S*) (.*)$')
  if not msg_id then return { deliveries = 0, given = '0', parent = '', msg_id = '' } end
  return { deliveries = tonumber(deliveries), given = given, parent = parent, msg_id = msg_id }
end

local function write_details(id, details)
  call('HSET', key.details, id, string.format('%d %s %s %s', details.deliveries, details.given,
    details.parent, details.msg_id))
end

-- Release a job's custom id and msg_id. If `ended` is the time of its outbox entry, they are kept
-- in `finished` until the job is archived, unless the msg_id is the key of a unique job.
local function release_ids(id, details, ended)
  if details.msg_id ~= '' then
    if ended and not is_unique(details.msg_id) then
      call('ZADD', key.finished, text(ended), 'm' .. details.msg_id)
    elseif call('HGET', key.msg_id, details.msg_id) == id then
      call('HDEL', key.msg_id, details.msg_id)
    end
  end
  if details.given == '1' and ended then
    call('ZADD', key.finished, text(ended), 'i' .. id)
  end
end

local function rename(id, msg_id)
  local details = read_details(id)
  release_ids(id, details, nil)
  details.msg_id = msg_id
  write_details(id, details)
  call('HSET', key.msg_id, msg_id, id)
end

-- Delete the records of a job that is no longer ready or scheduled.
local function erase(id)
  release_ids(id, read_details(id), nil)
  call('HDEL', key.task, id)
  call('HDEL', key.meta, id)
  call('HDEL', key.details, id)
  call('HDEL', key.timeouts, id)
  call('HDEL', key.attempts, id)
  call('HDEL', key.lease_info, id)
  call('HDEL', key.held, id)
  end_record(id, 0)
end

return { write_meta = write_meta, join = join, restore_position = restore_position, leave = leave,
         read_details = read_details, write_details = write_details,
         release_ids = release_ids, rename = rename, erase = erase }
