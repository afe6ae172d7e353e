-- Return the jobs that were set aside to their positions. See domain/job/task_pauses.py.
--
-- NEEDS    meta
-- USES     records delays
-- KEYS     scheduled
-- ARGV     2 SET_ASIDE_SECONDS, 3... ids
-- RETURNS  the ids of the jobs that were set aside

local changed, parts = {}, {}
for index = 3, #ARGV do
  local due = tonumber(call('ZSCORE', key.scheduled, ARGV[index]) or '0')
  local job = due >= tonumber(ARGV[2]) and read_meta(ARGV[index])
  if job then
    delays().remove(job)
    changed[#changed + 1] = job.id
    parts[records().join(job, job.position)] = true
  end
end
for part in pairs(parts) do refresh(part) end
save()
return changed
