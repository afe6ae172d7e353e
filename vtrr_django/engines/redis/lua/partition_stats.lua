-- Read the counts and settings of partitions.
--
-- NEEDS    partitions
-- KEYS     waiting limits
-- ARGV     2... partition keys
-- RETURNS  for each: "leased ready scheduled share declared_share limit paused has_next_job
--          virtual_time since limits". `since` is when the next job became ready, and `limits` is
--          that hash's record. Both can be "". Then the queue's virtual time and the time.

local reply = {}
for index = 2, #ARGV do
  local part = partition_of(ARGV[index])
  local tick = call('ZSCORE', key.waiting, part.name)
  reply[index - 1] = string.format('%d %d %d %s %s %s %s %d %s %s %s', part.leased, part.ready,
    part.scheduled, part.share, part.declared, part.limit, part.paused, part.head == '' and 0 or 1,
    text(virtual_time_of(part)), tick and text(EPOCH + 10 * tonumber(tick)) or '',
    any_settings and call('HGET', key.limits, part.name) or '')
end
reply[#reply + 1] = text(current_virtual_time())
reply[#reply + 1] = text(now)
return reply
