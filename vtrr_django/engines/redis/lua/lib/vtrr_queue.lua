-- Module: import jobs from vtrr-queue, which keeps all waiting jobs in `queue`.
--
-- NEEDS    meta
-- USES     records
-- KEYS     queue task meta

-- vtrr-queue accepts any id. Replace invalid ones deterministically.
local function valid_id(id)
  if #id >= 1 and #id <= 64 and not string.find(id, '[^!-~]') then return id end
  return 'vtrr-queue-' .. redis.sha1hex(id)
end

-- Add a job to its partition ("" by default). Return the partition, or nil if the job is gone.
local function adopt(id)
  call('ZREM', key.queue, id)
  local job = read_meta(id) or read(id, '1:')
  job.name = string.gsub(job.name, '%c', '_')
  local task, own = call('HGET', key.task, id), valid_id(id)
  if not task then return nil end
  if own ~= id then
    call('HDEL', key.task, id)
    call('HDEL', key.meta, id)
    call('HSET', key.task, own, task)
    job.id = own
  end
  local part = records().join(job)
  refresh(part)
  return part
end

return { adopt = adopt }
