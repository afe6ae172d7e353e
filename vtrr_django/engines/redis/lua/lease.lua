-- Finish leases, promote due jobs, reclaim expired leases, and then lease jobs.
--
-- When Redis is out of memory, it only rejects a script whose first write needs memory. Scripts
-- that must keep working therefore start with a write that deletes.
--
-- NEEDS    scheduler
-- USES     expiry
-- KEYS     scheduled inflight
-- ARGV     2 number of outcomes, 3 number of jobs to lease, 4 lease seconds, 5 unique token prefix,
--          6 worker id, 7 batch size to promote and to reclaim, 8... outcomes (see finish.lua)
-- RETURNS  1 "1" or "0" for each outcome, 2 the time in microseconds, 3 the leased jobs (see
--          scheduler.lua), 4 the reclaimed jobs (see expiry.lua)

local done = finish_all(8, tonumber(ARGV[2]))
local reclaimed, leased = {}, {}
if ARGV[3] ~= '0' then
  local timestamp = text(now / 1e6)
  if #call('ZRANGEBYSCORE', key.scheduled, '-inf', timestamp, 'LIMIT', 0, 1) > 0 then
    expiry().promote(tonumber(ARGV[7]))
  end
  if #call('ZRANGEBYSCORE', key.inflight, '-inf', timestamp, 'LIMIT', 0, 1) > 0 then
    reclaimed = expiry().reclaim(tonumber(ARGV[7]))
  end
  leased = lease(tonumber(ARGV[3]), ARGV[6], tonumber(ARGV[4]), ARGV[5])
end
save()
return { done, text(now), leased, reclaimed }
