-- Forget the ids and msg_ids of ended jobs before they expire.
--
-- NEEDS    clock
-- KEYS     finished msg_id meta
-- ARGV     2... each job's id and its msg_id (or "")

for index = 2, #ARGV, 2 do
  local id, msg_id = ARGV[index], ARGV[index + 1]
  call('ZREM', key.finished, 'i' .. id, 'r' .. id)
  -- Another job may have the msg_id or the id by now.
  if call('HGET', key.msg_id, msg_id) == id and call('HEXISTS', key.meta, id) == 0 then
    call('HDEL', key.msg_id, msg_id)
    call('ZREM', key.finished, 'm' .. msg_id)
  end
end
