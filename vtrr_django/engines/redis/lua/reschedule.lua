-- Change when scheduled jobs are due. A delay of 0 makes them ready.
--
-- NEEDS    meta
-- USES     records delays
-- ARGV     2 the delay in microseconds, 3... ids
-- RETURNS  the ids of the jobs that were scheduled

local delay, changed, later, parts = tonumber(ARGV[2]), {}, {}, {}
for index = 3, #ARGV do
  local job = read_meta(ARGV[index])
  if job and delays().remove(job) then
    changed[#changed + 1] = job.id
    if delay == 0 then
      parts[records().join(job)] = true
    else
      job.due = now + delay
      later[#later + 1] = job
    end
  end
end
if #later > 0 then delays().add(later) end
for part in pairs(parts) do refresh(part) end
save()
return changed
