-- Check that no key has vanished, and read what the database must confirm. See intact.lua.
--
-- NEEDS    clock
-- USES     intact
-- KEYS     state receipts
-- ARGV     2 the key of a new QueueRecord, which is only used if Redis has none, or ""
-- RETURNS  1 "1" if Redis has restarted or lacks keys, 2 the fields and values of `state`, 3 now

if ARGV[2] ~= '' and call('HEXISTS', key.state, 'record') == 0 then
  call('HDEL', key.state, '') -- Avoids an OOM error. See lease.lua.
  if call('EXISTS', key.receipts) == 0 then intact().mark_jobs() end
  intact().mark_settings()
  call('HSET', key.state, 'record', ARGV[2], 'server', intact().server())
end
local is_fine = call('HGET', key.state, 'server') == intact().server() and intact().is_whole()
return { is_fine and '0' or '1', call('HGETALL', key.state), text(now) }
