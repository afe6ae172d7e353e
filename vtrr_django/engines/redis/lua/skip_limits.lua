-- For tests, end all throttles and fill the partitions' token buckets.
--
-- NEEDS    partitions
-- USES     rates intact
-- KEYS     state limits

call('HDEL', key.state, 'throttled_until')

for _, name in ipairs(call('HKEYS', key.limits)) do
  if name ~= intact().MARKER then
    local part = partition_of(name)
    part.limits.empty_at, part.limits.throttled_until = nil, nil
    rates().store(part)
    refresh(part)
  end
end
save()
