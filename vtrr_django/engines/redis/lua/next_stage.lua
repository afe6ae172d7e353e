-- Move a rebuild to its next stage, unless another process has done so. See reopen.lua.
--
-- NEEDS    clock
-- KEYS     state old_task old_meta old_details old_scheduled old_receipts
-- ARGV     2 the rebuild, 3 its stage, 4 the next one

local state = call('HMGET', key.state, 'rebuild', 'stage')
if state[1] ~= ARGV[2] or state[2] ~= ARGV[3] then return end
call('HDEL', key.state, 'stage') -- Avoids an OOM error. See lease.lua.
if ARGV[3] == 'history' then
  call('UNLINK', key.old_task, key.old_meta, key.old_details, key.old_scheduled, key.old_receipts)
end
call('HSET', key.state, 'stage', ARGV[4])
