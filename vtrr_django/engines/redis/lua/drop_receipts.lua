-- Delete the receipts of records that have been deleted. See receipt.lua.
--
-- NEEDS    receipt
-- KEYS     ended receipts fences
-- ARGV     2... "id token" for each record

for index = 2, #ARGV do
  local id, token = string.match(ARGV[index], '^(%S+) (%S+)$')
  call('ZREM', key.ended, ARGV[index])
  if call('HGET', key.receipts, id) == token then call('HDEL', key.receipts, id) end
  call('ZADD', key.fences, 'XX', text(now / 1e6), fence_of(id, token))
end
