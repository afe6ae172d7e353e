-- Forget the expired leases of a leased job.
--
-- KEYS     lease timeouts
-- ARGV     2 id, 3 token

if redis.call('HGET', key.lease, ARGV[2]) == ARGV[3] then
  redis.call('HDEL', key.timeouts, ARGV[2])
end
