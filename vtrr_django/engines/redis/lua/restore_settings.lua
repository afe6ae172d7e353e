-- Restore a chunk of operators' settings, unless the rebuild is past that stage.
--
-- NEEDS    partitions
-- USES     rates
-- KEYS     state
-- ARGV     2 the rebuild, 3 "1" if the queue is paused, 4 its paused tasks or "", 5 until when
--          leases must be saved, 6... for each partition: its key, share, limit, paused (0|1) and
--          rate, as in `settings` and `limits`

local state = call('HMGET', key.state, 'rebuild', 'stage')
if state[1] ~= ARGV[2] or state[2] ~= 'settings' then return end

call('HDEL', key.state, 'paused', 'task_pauses') -- Also avoids an OOM error. See lease.lua.
if ARGV[3] == '1' then call('HSET', key.state, 'paused', text(now)) end
if ARGV[4] ~= '' then call('HSET', key.state, 'task_pauses', ARGV[4]) end
call('HSET', key.state, 'leases_until', ARGV[5])
for index = 6, #ARGV, 5 do
  local part = partition_of(ARGV[index])
  part.share, part.limit, part.paused = unpack(ARGV, index + 1, index + 3)
  save_settings(part)
  if ARGV[index + 4] ~= '' then
    local limits = part.limits or rates().load(part)
    limits.rate = ARGV[index + 4]
    rates().store(part)
  end
  refresh(part)
end
save()
