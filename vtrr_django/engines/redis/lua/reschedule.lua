-- Change when scheduled jobs are due.
--
-- NEEDS    meta
-- USES     delays
-- ARGV     2 the delay in microseconds, 3 "1" if they wait for a lock, 4... ids
-- RETURNS  the ids of the jobs that were scheduled

local changed, jobs = {}, {}
for index = 4, #ARGV do
  local job = read_meta(ARGV[index])
  if job and delays().remove(job) then
    job.due, job.is_held = now + tonumber(ARGV[2]), ARGV[3] == '1'
    changed[#changed + 1], jobs[#jobs + 1] = job.id, job
  end
end
if #jobs > 0 then delays().add(jobs) end
save()
return changed
