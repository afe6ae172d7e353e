-- Read the counts and settings of partitions.
--
-- NEEDS    partitions
-- KEYS     waiting limits
-- ARGV     2... partition keys
-- RETURNS  for each: leased, ready, scheduled, share, declared share, limit, paused (0|1), next job
--          id, virtual time, when the next job became ready (or ""), its `limits` record. Then the
--          queue's virtual time and the time in microseconds.

local reply = {}
for index = 2, #ARGV do
  local part = partition_of(ARGV[index])
  local tick = call('ZSCORE', key.waiting, part.name)
  for _, value in ipairs({ text(part.leased), text(part.ready), text(part.scheduled), part.share,
      part.declared, part.limit, part.paused, part.head, text(virtual_time_of(part)),
      tick and text(EPOCH + 10 * tonumber(tick)) or '', call('HGET', key.limits, part.name) or '' }) do
    reply[#reply + 1] = value
  end
end
reply[#reply + 1] = text(current_virtual_time())
reply[#reply + 1] = text(now)
return reply
