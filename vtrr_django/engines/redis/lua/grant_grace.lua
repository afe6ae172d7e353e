-- Extend a chunk of leases after an outage. See Engine.grant_grace().
--
-- NEEDS    clock
-- KEYS     inflight lease lease_marks
-- ARGV     2 earliest expiry and 3 new expiry in seconds, 4 offset, 5 chunk size
-- RETURNS  1 the number of leases that were read, 2 how many of them were skipped

call('HDEL', key.lease_marks, '') -- Avoids an OOM error. See lease.lua.
local leases = call('ZRANGEBYSCORE', key.inflight, ARGV[2], '(' .. ARGV[3], 'WITHSCORES', 'LIMIT',
  ARGV[4], ARGV[5])
local skipped = 0
for index = 1, #leases, 2 do
  local token, expires = call('HGET', key.lease, leases[index]), tonumber(leases[index + 1])
  if token and tonumber(call('HGET', key.lease_marks, 'g' .. token) or '') ~= expires then
    call('ZADD', key.inflight, ARGV[3], leases[index])
    call('HSET', key.lease_marks, 'g' .. token, ARGV[3])
  else
    skipped = skipped + 1
  end
end
return { #leases / 2, skipped }
