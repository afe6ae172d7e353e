-- For tests, move scheduled jobs forward until one is due. Jobs that wait for a lock or were set
-- aside stay where they are.
--
-- NEEDS    meta
-- USES     delays
-- KEYS     scheduled held
-- ARGV     2 SET_ASIDE_SECONDS
-- RETURNS  1 if there was such a job, or else 0

local scheduled = call('ZRANGEBYSCORE', key.scheduled, '-inf', '(' .. ARGV[2], 'WITHSCORES')
local wait
for index = 1, #scheduled, 2 do
  local id, seconds = scheduled[index], tonumber(scheduled[index + 1])
  local job = tonumber(call('HGET', key.held, id) or '') ~= seconds and read_meta(id)
  if job then
    local due = math.floor(seconds * 1e6 + 0.5)
    wait = wait or math.max(0, due - now)
    if wait == 0 then break end
    delays().remove(job)
    job.due = due - wait
    delays().add({ job })
  end
end
save()
return wait and 1 or 0
