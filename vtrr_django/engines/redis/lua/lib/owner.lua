-- Shared: this begins every script but claim.lua, so that none runs on another site's queue.
--
-- KEYS     owner
-- ARGV     1 starts with the token that claim.lua has returned
-- ERRORS   UNCLAIMED if the queue has lost or changed its owner since then

if (redis.call('HGET', key.owner, 'token') or '-') ~= string.match(ARGV[1], '^%S+') then
  return redis.error_reply('UNCLAIMED')
end
