-- Set ready jobs aside, unless the paused tasks have changed. See domain/job/task_pauses.py.
--
-- NEEDS    meta
-- USES     records delays
-- KEYS     state
-- ARGV     2 the text of the paused tasks, 3 SET_ASIDE_SECONDS, 4... ids
-- RETURNS  the ids of the jobs that were set aside

if (call('HGET', key.state, 'task_pauses') or '') ~= ARGV[2] then return {} end

local changed, jobs, parts = {}, {}, {}
for index = 4, #ARGV do
  local job = read_meta(ARGV[index])
  if job and records().leave(job) then
    job.due = ready_since(job) + tonumber(ARGV[3]) * 1e6
    changed[#changed + 1], jobs[#jobs + 1] = job.id, job
    parts[partition_of(job.name)] = true
  end
end
if #jobs == 0 then return changed end
delays().add(jobs)
for part in pairs(parts) do refresh(part) end
end_busy_period()
save()
return changed
