-- Remove ready and scheduled jobs by their ids.
--
-- NEEDS    meta
-- USES     records delays
-- KEYS     queue task
-- ARGV     2... ids
-- RETURNS  the ids removed, those of them that belong to batches, and those that may have a lock

local removed, members, locked, parts = {}, {}, {}, {}

local function remove(id)
  local job = read_meta(id)
  if not job then
    -- vtrr-queue 0.1 writes no `meta`.
    if call('ZREM', key.queue, id) == 0 then return false end
    call('HDEL', key.task, id)
    return true
  end
  if not (delays().remove(job) or records().leave(job)) then return false end
  local task = call('HGET', key.task, id) or ''
  if in_batch(task) then members[#members + 1] = id end
  if string.find(task, '"lock_limit":', 1, true) then locked[#locked + 1] = id end
  records().erase(id)
  parts[partition_of(job.name)] = true
  return true
end

for index = 2, #ARGV do
  if remove(ARGV[index]) then removed[#removed + 1] = ARGV[index] end
end
for part in pairs(parts) do refresh(part) end
if #removed > 0 then end_busy_period() end
save()
return { removed, members, locked }
