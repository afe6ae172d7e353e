-- Delete the reasons for the delays of jobs that no longer exist. Older processes leave one behind
-- when they remove a delayed job, and it can contain that job's error.
--
-- NEEDS    clock
-- KEYS     lease_info meta
-- ARGV     2 the cursor of the scan
-- RETURNS  The next cursor, or 0 at the end.

local page = call('HSCAN', key.lease_info, ARGV[2], 'COUNT', 1000)
local cursor, entries = page[1], page[2]
for index = 1, #entries, 2 do
  if call('HEXISTS', key.meta, entries[index]) == 0 then
    call('HDEL', key.lease_info, entries[index])
  end
end
return cursor
