-- Import one chunk of the jobs that vtrr-queue wrote to `queue`.
--
-- NEEDS    meta
-- USES     vtrr_queue
-- KEYS     queue task scheduled line state staged
-- ARGV     2 offset in `queue`, 3 chunk size
-- RETURNS  the number of members scanned, and how many of them needed no import

local lined_up = call('ZCARD', key.line) + tonumber(call('HGET', key.state, 'backlog') or '0')
local foreign = call('HLEN', key.task) - call('ZCARD', key.scheduled) - lined_up
-- Staged bulk enqueues also have tasks that are not ready yet.
if foreign <= 0 or call('EXISTS', key.staged) == 1 then return { 0, 0 } end

local skip, stay = tonumber(ARGV[2]), 0
local ids = call('ZRANGE', key.queue, skip, skip + tonumber(ARGV[3]) - 1)
for _, id in ipairs(ids) do
  local job = read_meta(id)
  if job and partition_of(job.name).head == id then
    stay = stay + 1
  else
    vtrr_queue().adopt(id)
  end
end
save()
return { #ids, stay }
