-- Promote due jobs and reclaim expired leases.
--
-- NEEDS    finish
-- USES     expiry
-- ARGV     2 batch size
-- RETURNS  1 a number below the batch size if no more jobs are due,
--          2 the reclaimed jobs (see expiry.lua)

local due = expiry().promote(tonumber(ARGV[2]))
local reclaimed = expiry().reclaim(tonumber(ARGV[2]))
save()
return { due, reclaimed }
