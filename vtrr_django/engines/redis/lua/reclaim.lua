-- Promote due jobs and reclaim expired leases.
--
-- NEEDS    finish
-- USES     expiry
-- KEYS     lease lease_marks
-- ARGV     2 chunk size, 3 deadline to reclaim
-- RETURNS  1 a number below the chunk size if no more jobs are due,
--          2 the reclaimed jobs (see expiry.lua), 3 the time in microseconds

-- Delete the marks of ended leases. Finishing leaves them, to keep unmarked jobs cheap.
local function delete_old_marks()
  local marks, current = call('HGETALL', key.lease_marks), {}
  if #marks == 0 then return end
  for _, token in ipairs(call('HVALS', key.lease)) do current[token] = true end
  for index = 1, #marks, 2 do
    local mark = marks[index]
    if not current[string.sub(mark, 2)] then call('HDEL', key.lease_marks, mark) end
  end
end

local due = expiry().promote(tonumber(ARGV[2]))
local reclaimed = expiry().reclaim(tonumber(ARGV[2]), ARGV[3])
delete_old_marks()
save()
return { due, reclaimed, text(now) }
