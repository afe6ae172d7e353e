-- Check which jobs are waiting for a lock, and forget the others. See delays.lua.
--
-- KEYS     held scheduled
-- ARGV     2... ids
-- RETURNS  the ids of those jobs

local held = {}
for index = 2, #ARGV do
  local id = ARGV[index]
  local seconds = redis.call('HGET', key.held, id)
  if seconds and tonumber(seconds) == tonumber(redis.call('ZSCORE', key.scheduled, id) or '') then
    held[#held + 1] = id
  elseif seconds then
    redis.call('HDEL', key.held, id)
  end
end
return held
