-- Module: charge partitions for run time (COST="runtime"), as in domain/leasing/fairness.py.
--
-- NEEDS    meta
-- KEYS     average
--
-- average  hash: partition key -> for each task: JSON name, \31, average seconds, \30

local SMOOTHING, FIRST_ESTIMATE = 0.2, 1

-- Return the task's average (or nil), the partition's other entries, and this entry's prefix.
local function read_average(job)
  local name = (string.match(job.task or '', '^{"task_name": ?("[^"]*")') or '""') .. '\31'
  local all = call('HGET', key.average, job.name) or ''
  local from = string.find('\30' .. all, '\30' .. name, 1, true)
  if not from then return nil, all, name end
  local ends = string.find(all, '\30', from, true) or #all
  return tonumber(string.sub(all, from + #name, ends - 1)),
    string.sub(all, 1, from - 1) .. string.sub(all, ends + 1), name
end

-- Charge half of the average. Charging all of it and refunding would break the fairness bound.
local function first_charge(job)
  return (read_average(job) or FIRST_ESTIMATE) / 2
end

-- Charge a partition. A negative value is a refund, which stops at the queue's virtual time.
local function charge(part, seconds)
  local before = virtual_time_of(part)
  local tag = before + seconds / share_of(part)
  if seconds < 0 then tag = math.max(tag, math.min(before, current_virtual_time())) end
  move(part, tag)
end

local function update_average(job, runtime)
  local average, others, name = read_average(job)
  average = average and average + SMOOTHING * (runtime - average) or runtime
  call('HSET', key.average, job.name, others .. name .. text(average) .. '\30')
end

return { first_charge = first_charge, charge = charge, update_average = update_average }
