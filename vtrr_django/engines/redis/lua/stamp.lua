-- Raise the stamp that the database is about to save. A snapshot without it is then outdated.
--
-- The caller has locked the record, so a lower stamp there means that the database has lost a
-- commit, as after a restore. If the lost stamp turns up later, a second database has it.
--
-- NEEDS    clock
-- KEYS     state fences
-- ARGV     2 the key of the QueueRecord, 3 its epoch, 4 its stamp, 5 "1" to act on a lower stamp
-- RETURNS  nothing if Redis may have lost data since the record was verified. Otherwise, 1 the new
--          stamp, 2 1 if two databases use this queue

local state = call('HMGET', key.state, 'record', 'epoch', 'stamp', 'stage')
local stamp, saved, stage = tonumber(state[3] or '0'), tonumber(ARGV[4]), state[4]
if state[1] ~= ARGV[2] or (state[2] or '0') ~= ARGV[3] or stamp < saved then return end
call('HDEL', key.state, 'stamp') -- Avoids an OOM error. See lease.lua.

local is_shared = false
if saved < stamp and ARGV[5] == '1' then
  is_shared = call('ZSCORE', key.fences, 'stamp ' .. ARGV[4])
  call('ZADD', key.fences, text(now / 1e6), 'stamp ' .. state[3])
  if not (is_shared or stage) then
    call('HSET', key.state, 'stage', 'receipts', 'rebuild', 'backup ' .. text(now), 'restored', '0')
  elseif not is_shared and stage == 'jobs' then
    call('HSET', key.state, 'stage', 'receipts')
  end
end
stamp = string.format('%.0f', math.max(stamp + 1, now))
call('HSET', key.state, 'stamp', stamp)
return { stamp, is_shared and 1 or 0 }
