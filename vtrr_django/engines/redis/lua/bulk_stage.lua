-- Stage one chunk of a bulk enqueue. Its jobs can't run before bulk_commit.lua.
--
-- NEEDS    clock
-- KEYS     staged
-- ARGV     2 enqueue name, 3 chunk number (from 0), 4 the chunk
-- RETURNS  1, or 0 if the enqueue was aborted
-- ERRORS   OOM before the first write, when Redis is out of memory
--
-- staged   hash: "<name>" -> "staged <time>" or "committed <chunks>", and "<name> <number>" ->
--          "J" shares \29 jobs (see insert.lua) or "R" and a packed chunk (see packed_chunk.lua)

if ARGV[3] == '0' then
  call('HSET', key.staged, ARGV[2], 'staged ' .. text(now))
elseif call('HEXISTS', key.staged, ARGV[2]) == 0 then
  return 0
end
call('HSET', key.staged, ARGV[2] .. ' ' .. ARGV[3], ARGV[4])
return 1
