-- Record whether the worker of some leases is shutting down. See expiry.lua.
--
-- KEYS     lease lease_marks
-- ARGV     2 "1" or "0", then for each lease: token, id

for index = 3, #ARGV, 2 do
  local token = ARGV[index]
  if redis.call('HGET', key.lease, ARGV[index + 1]) == token then
    redis.call('HDEL', key.lease_marks, 's' .. token) -- The first write must delete. See lease.lua.
    if ARGV[2] == '1' then redis.call('HSET', key.lease_marks, 's' .. token, '1') end
  end
end
