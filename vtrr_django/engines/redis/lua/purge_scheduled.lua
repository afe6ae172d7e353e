-- Delete one chunk of scheduled jobs, starting with those due last.
--
-- NEEDS    meta
-- USES     records delays
-- KEYS     scheduled
-- ARGV     2 "1" for the partition in 3, "0" for all, 4 offset from the end, 5 chunk size
-- RETURNS  the number scanned and the number deleted

local skip, limit = tonumber(ARGV[4]), tonumber(ARGV[5])
local ids = call('ZRANGE', key.scheduled, -skip - limit, -skip - 1)
local removed = 0
for _, id in ipairs(ids) do
  local job = read_meta(id)
  if job and (ARGV[2] == '0' or job.name == ARGV[3]) then
    delays().remove(job)
    records().erase(id)
    removed = removed + 1
  end
end
save()
return { #ids, removed }
