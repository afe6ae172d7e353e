-- Make scheduled jobs ready.
--
-- NEEDS    meta positions
-- USES     records delays
-- KEYS     line held
-- ARGV     2... for each job: its id, and a Place from domain/job/locks.py
-- RETURNS  the ids of the jobs that were scheduled

local function tick_of(position) return tonumber(string.sub(position, 3), 16) end

local function position_at(job, tick)
  return string.format('%02x%012x', 100 - priority_of(job), tick)
end

-- Return the first tick after `after` of a ready job with this one's partition and priority.
local function tick_after(job, after)
  local part, start = partition_of(job.name), job.name .. NUL
  local from = '[' .. start .. pack_position(position_at(job, after + 1))
  local to = '(' .. start .. string.char(101 - priority_of(job))
  local member = call('ZRANGEBYLEX', key.line, from, to, 'LIMIT', 0, 1)[1]
  local tick = member and select(2, read_position(member, #start + 1))
  if part.packed == 0 or part.first_packed == '-' or priority_of(job) ~= 0 then return tick end
  -- Among the packed jobs, the next tick is as good as that of the next job.
  return math.min(tick or math.huge, math.max(tick_of(part.first_packed), after + 1))
end

-- Return a job's new position, or nil for the end of its backlog.
local function position_for(job, place)
  if place == 'own' then return job.position end
  local head = place == 'next' and tick_after(job, 0)
  local tick = head and tick_after(job, math.max(head, math.floor((created_at(job) - EPOCH) / 10)))
  return tick and position_at(job, tick)
end

local changed, parts = {}, {}
for index = 2, #ARGV, 2 do
  local job = read_meta(ARGV[index])
  if job and delays().remove(job) then
    call('HDEL', key.held, job.id)
    changed[#changed + 1] = job.id
    parts[records().join(job, position_for(job, ARGV[index + 1]))] = true
  end
end
for part in pairs(parts) do refresh(part) end
save()
return changed
