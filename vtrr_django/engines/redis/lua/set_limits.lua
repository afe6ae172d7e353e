-- Change partitions' rates, plans or throttles.
--
-- NEEDS    partitions
-- USES     rates
-- KEYS     state
-- ARGV     2 "rate", "plan" or "throttle", 3... for each partition: its key and two values. They are
--          a rate and "", a declared rate and limit, or microseconds and "". See rates.lua.

call('HDEL', key.state, '') -- Avoids an OOM error. See lease.lua.

for index = 3, #ARGV, 3 do
  local part, value = partition_of(ARGV[index]), ARGV[index + 1]
  local limits = part.limits or rates().load(part)
  if ARGV[2] == 'rate' then
    limits.rate = value
  elseif ARGV[2] == 'plan' then
    limits.declared_rate, limits.declared_limit = value, tonumber(ARGV[index + 2])
  else
    limits.throttled_until = math.max(limits.throttled_until or 0, now + tonumber(value))
  end
  rates().store(part)
  refresh(part)
end
save()
