-- Change one partition's settings.
--
-- NEEDS    partitions
-- USES     rates
-- KEYS     state
-- ARGV     2 partition key, 3 share, 4 limit, 5 paused (0|1), 6 declared share. "" leaves a value
--          unchanged, and "-" resets the share or limit.

call('HDEL', key.state, '') -- Avoids an OOM error. See lease.lua.

local part = partition_of(ARGV[2])
if ARGV[3] ~= '' then part.share = ARGV[3] end
if ARGV[4] ~= '' then part.limit = ARGV[4] end
if ARGV[5] ~= '' then part.paused = ARGV[5] end
if ARGV[6] ~= '' then part.declared = ARGV[6] end
if ARGV[5] == '0' and part.limits then
  part.limits.throttled_until = nil
  rates().store(part)
end
save_settings(part)
refresh(part)
save()
