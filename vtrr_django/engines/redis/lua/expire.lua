-- Reclaim leases without waiting for them to expire.
--
-- NEEDS    finish
-- USES     expiry
-- KEYS     lease
-- ARGV     2 the error class of a failure, then for each lease: id, token, reason, traceback. The
--          reason is "" if the job is not known to have caused the problem.
-- RETURNS  the reclaimed jobs (see expiry.lua)

local ids, at = {}, {}
for index = 3, #ARGV, 4 do
  local id = ARGV[index]
  if not at[id] and call('HGET', key.lease, id) == ARGV[index + 1] then
    ids[#ids + 1], at[id] = id, index
  end
end
if #ids == 0 then return {} end
local jobs = end_leases(ids)
for _, job in ipairs(jobs) do
  local reason, traceback = ARGV[at[job.id] + 2], ARGV[at[job.id] + 3]
  -- The kind "timeout" would replace the reason with the generic one.
  if reason ~= '' then job.failure = { 'error', reason, ARGV[2], traceback } end
end
local reclaimed = expiry().time_out(jobs)
save()
return reclaimed
