-- Find the receipts of jobs that an older release has ended, and expire old fences.
--
-- NEEDS    receipt
-- USES     intact
-- KEYS     state receipts meta ended fences
-- ARGV     2 the cursor of the scan, 3 seconds to keep fences
-- RETURNS  1 the next cursor, or 0 at the end, 2 "1" if receipts and jobs differ in their numbers

local expired = now / 1e6 - tonumber(ARGV[3])
call('HDEL', key.state, '') -- Avoids an OOM error. See lease.lua.
local members =
  call('ZRANGEBYSCORE', key.fences, text(-expired), text(expired), 'LIMIT', 0, 5000)
if #members > 0 then call('ZREM', key.fences, unpack(members)) end

local page = call('HSCAN', key.receipts, ARGV[2], 'COUNT', 200)
for index = 1, #page[2], 2 do
  local id = page[2][index]
  if id ~= intact().MARKER and call('HEXISTS', key.meta, id) == 0 then
    end_record(id, math.floor(now / 1000))
  end
end
local live = call('HLEN', key.receipts) - call('ZCARD', key.ended)
return { page[1], (#members == 5000 or live ~= call('HLEN', key.meta)) and '1' or '0' }
