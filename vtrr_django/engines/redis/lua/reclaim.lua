-- Promote due jobs and reclaim expired leases.
--
-- NEEDS    finish
-- USES     expiry
-- ARGV     2 maximum number of each
-- RETURNS  1 the number promoted, 2 the reclaimed jobs (see expiry.lua)

local due = expiry().promote(tonumber(ARGV[2]))
local reclaimed = expiry().reclaim(tonumber(ARGV[2]))
save()
return { due, reclaimed }
