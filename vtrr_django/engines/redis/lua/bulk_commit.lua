-- Commit a bulk enqueue. From now on, any process may store its chunks.
--
-- NEEDS    clock
-- KEYS     staged finished
-- ARGV     2 enqueue name, 3 number of chunks
-- RETURNS  1, or 0 if it was aborted or a failover lost one of its chunks

call('HDEL', key.staged, '') -- Avoids an OOM error. See lease.lua.
if call('HEXISTS', key.staged, ARGV[2]) == 0 then
  -- Another process may have stored every chunk before the client repeated this command.
  return call('ZSCORE', key.finished, 'e' .. ARGV[2]) and 1 or 0
end
if string.sub(call('HGET', key.staged, ARGV[2]), 1, 9) == 'committed' then return 1 end
for chunk = 0, tonumber(ARGV[3]) - 1 do
  if call('HEXISTS', key.staged, ARGV[2] .. ' ' .. text(chunk)) == 0 then return 0 end
end
call('HSET', key.staged, ARGV[2], 'committed ' .. ARGV[3])
return 1
