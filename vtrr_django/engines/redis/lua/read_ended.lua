-- List records that can be deleted, because their jobs were removed or have left the outbox.
--
-- NEEDS    clock
-- USES     intact
-- KEYS     ended outbox_completed outbox_failed outbox_results
-- ARGV     2 offset, 3 chunk size, 4 "removed" for only those, "verified" to check that no outbox
--          was evicted, or ""
-- RETURNS  "id token" for each

local before = math.huge
for _, outbox in ipairs({ key.outbox_completed, key.outbox_failed, key.outbox_results }) do
  local first = call('XRANGE', outbox, '-', '+', 'COUNT', 1)[1]
  if first then before = math.min(before, tonumber(string.match(first[1], '^%d+'))) end
end
if ARGV[4] == 'removed' or (ARGV[4] == 'verified' and not intact().has_outboxes()) then before = 1 end
local last = before == math.huge and '+inf' or '(' .. text(before)
return call('ZRANGEBYSCORE', key.ended, '-inf', last, 'LIMIT', ARGV[2], ARGV[3])
