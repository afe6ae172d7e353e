-- Estimate the sum of the shares of the eligible partitions from the first hundred.
--
-- NEEDS    meta
-- KEYS     queue
-- RETURNS  the sum

local total, heads = 0, call('ZRANGE', key.queue, 0, 99)
for _, id in ipairs(heads) do
  local job = read_meta(id)
  total = total + (job and share_of(partition_of(job.name)) or 1)
end
return text(total * call('ZCARD', key.queue) / math.max(1, #heads))
