-- Give live jobs at least some priority. They keep their times.
--
-- NEEDS    meta
-- USES     records delays
-- KEYS     scheduled state
-- ARGV     2... for each job: its id and the priority

call('HDEL', key.state, '') -- Avoids an OOM error. See lease.lua.

local function raise(job, priority)
  local position = string.format('%02x', 100 - priority) .. string.sub(job.position, 3)
  if records().leave(job) then return refresh(records().join(job, position)) end
  local seconds = call('ZSCORE', key.scheduled, job.id)
  delays().remove(job)
  job.position = position
  records().write_meta(job, created_at(job))
  if seconds then
    job.due = tonumber(seconds) * 1e6
    delays().add({ job })
  end
end

for index = 2, #ARGV, 2 do
  local job, priority = read_meta(ARGV[index]), tonumber(ARGV[index + 1])
  if job and job.position and priority > priority_of(job) then raise(job, priority) end
end
save()
