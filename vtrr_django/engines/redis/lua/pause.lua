-- Pause or resume the queue.
--
-- NEEDS  clock
-- KEYS   state queue
-- ARGV   2 "1" to pause, "0" to resume

call('HDEL', key.state, '') -- Avoids an OOM error. See lease.lua.

if ARGV[2] == '1' then
  call('HSET', key.state, 'paused', text(now))
else
  call('HDEL', key.state, 'paused', 'throttled_until')
  -- The wait of roll_call.lua can't be ended, so it must stay visible.
  local ends = call('HGET', key.state, 'quiet_until')
  if ends and tonumber(ends) > now then call('HSET', key.state, 'throttled_until', ends) end
  redis.pcall('PUBLISH', key.queue, '') -- Wake the idle workers, as in partitions.lua.
end
