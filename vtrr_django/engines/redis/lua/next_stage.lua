-- Move a rebuild to its next stage, unless another process has done so. See reopen.lua.
--
-- NEEDS    meta
-- USES     roll_call
-- KEYS     state queue old_task old_meta old_details old_scheduled old_receipts
-- ARGV     2 the rebuild, 3 its stage, 4 the next one, or "" at the end, 5 seconds for the roll call
-- RETURNS  the number of restored jobs if this call has ended the rebuild

local state = call('HMGET', key.state, 'rebuild', 'stage', 'restored')
if state[1] ~= ARGV[2] or state[2] ~= ARGV[3] then return end
call('HDEL', key.state, 'stage') -- Also avoids an OOM error. See lease.lua.
if ARGV[3] == 'history' then
  call('UNLINK', key.old_task, key.old_meta, key.old_details, key.old_scheduled, key.old_receipts)
end
if ARGV[4] ~= '' then
  call('HSET', key.state, 'stage', ARGV[4])
  return
end
roll_call().begin(tonumber(ARGV[5]))
redis.pcall('PUBLISH', key.queue, '') -- Wake the idle workers, as in partitions.lua.
return state[3] or '0'
