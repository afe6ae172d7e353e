-- End a rebuild and begin its roll call, unless another process has done so. See reopen.lua.
--
-- NEEDS    meta
-- USES     roll_call
-- KEYS     state queue
-- ARGV     2 the rebuild, 3 the seconds that a worker may take to report a job, 4 since when leases
--          have been saved, or 0, 5... each saved lease's job, token and expiry
-- RETURNS  the number of restored jobs if this call has ended the rebuild

local state = call('HMGET', key.state, 'rebuild', 'stage', 'restored')
if state[1] ~= ARGV[2] or state[2] ~= 'jobs' then return end
call('HDEL', key.state, 'stage') -- Also avoids an OOM error. See lease.lua.

local silence, saved_since = tonumber(ARGV[3]) * 1e6, tonumber(ARGV[4])
for index = 5, #ARGV, 3 do
  local expires = math.max(tonumber(ARGV[index + 2]), now + silence)
  roll_call().restore(ARGV[index], ARGV[index + 1], text(expires / 1e6))
end
save()
roll_call().begin((saved_since > 0 and saved_since or now) + silence)
redis.pcall('PUBLISH', key.queue, '') -- Wake the idle workers, as in partitions.lua.
return state[3] or '0'
