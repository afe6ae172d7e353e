-- Shared: with RELIABLE_ENQUEUE, this precedes the scripts that must not run after a loss of data.
--
-- NEEDS    clock
-- USES     intact
-- KEYS     state
-- ERRORS   UNVERIFIED until verify.lua and reopen.lua have compared Redis with the database

do
  local state = call('HMGET', key.state, 'server', 'stage', 'quiet_until', 'leases_until')
  if state[1] ~= intact().server() or state[2] == 'settings' or not intact().has_jobs() then
    return redis.error_reply('UNVERIFIED')
  end
  is_rebuilding, quiet_until = state[2], tonumber(state[3] or '0')
  saves_leases = tonumber(state[4] or '0') > now
end
