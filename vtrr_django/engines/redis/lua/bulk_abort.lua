-- Abort a bulk enqueue unless it is committed. bulk_drop.lua deletes its chunks.
--
-- NEEDS    clock
-- KEYS     staged finished
-- ARGV     2 enqueue name
-- RETURNS  1 if it is committed or already stored, otherwise 0

if string.sub(call('HGET', key.staged, ARGV[2]) or '', 1, 9) == 'committed' then return 1 end
if call('ZSCORE', key.finished, 'e' .. ARGV[2]) then return 1 end
call('HDEL', key.staged, ARGV[2])
return 0
