-- Shared: read a job's `meta` record.
--
-- NEEDS    partitions
-- KEYS     meta
--
-- meta     hash: id -> "weight,position[,created[,+]]:partition key". `created` is in microseconds
--          and defaults to the position's time. "+" means the job has `details` or `timeouts`.
--          vtrr-queue 0.2 wrote "weight:partition key".

-- Parse a `meta` record, using defaults if it is corrupt.
local function read(id, meta)
  local weight, position, rest, name = string.match(meta, '^(%d+),?(%x*)([^:]*):(.*)$')
  if not name or (position ~= '' and #position ~= 14) then
    meta, weight, position, rest, name = '1:', '1', '', '', ''
  end
  return { id = id, meta = meta, name = name, weight = tonumber(weight),
           has_details = rest ~= '' and string.sub(rest, -1) == '+',
           position = position ~= '' and position or nil }
end

-- Return when a job was enqueued, in microseconds.
local function created_at(job)
  local own = job.meta and string.match(job.meta, '^%d+,%x+,(%d+)')
  if own then return tonumber(own) end
  return job.meta and job.position and EPOCH + 10 * tonumber(string.sub(job.position, 3), 16) or now
end

local function read_meta(id)
  local meta = call('HGET', key.meta, id)
  return meta and read(id, meta)
end

-- Return whether a msg_id only matches live jobs. See domain/job/unique_keys.py.
local function is_unique(msg_id)
  return string.sub(msg_id, 1, 12) == 'vtrr-unique/'
end

-- Return whether a job's caller chose its id or msg_id. See domain/job/own_ids.py.
local function has_own_key(job, details)
  if details.msg_id ~= '' and not is_unique(details.msg_id) then return true end
  return details.given == '1' and (not string.find(job.id, '^........%-....%-7...%-....%-............$')
    or string.find(job.task, '"vtrr_own_id":true', 1, true) ~= nil)
end

local function priority_of(job)
  return job.position and 100 - tonumber(string.sub(job.position, 1, 2), 16) or 0
end

-- Return when a job last became ready, in microseconds.
local function ready_since(job)
  return job.position and EPOCH + 10 * tonumber(string.sub(job.position, 3), 16) or now
end

-- Return whether a task's JSON names a batch. See domain/job/batch_status.py.
local function in_batch(task) return string.find(task, '"vtrr_batch":"', 1, true) ~= nil end
