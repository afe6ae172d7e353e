-- Delete partitions that have no jobs or settings and are not ahead in virtual time. Also repair
-- partitions whose next job is missing from `queue`, or that are missing from `blocked`.
--
-- NEEDS    partitions
-- USES     rates
-- KEYS     queue partition partition_virtual_time settings average limits prefetched
-- ARGV     2... partition keys
-- RETURNS  the number deleted

local count = 0
for index = 2, #ARGV do
  local name = ARGV[index]
  local part = partition_of(name)
  local idle = part.leased + part.ready + part.scheduled == 0
  local plain = part.share == '-' and part.limit == '-' and part.paused == '0'
    and not (part.limits and rates().in_use(part))
  if idle and plain and virtual_time_of(part) <= current_virtual_time() then
    call('HDEL', key.partition, name)
    call('HDEL', key.settings, name)
    call('HDEL', key.partition_virtual_time, name)
    call('HDEL', key.average, name)
    call('HDEL', key.limits, name)
    call('HDEL', key.prefetched, name)
    call('HDEL', key.average, name .. NUL)
    count = count + 1
    touched[name] = nil
  elseif part.head ~= '' and not call('ZSCORE', key.queue, part.head) then
    part.head = ''
    refresh(part)
  elseif part.head == '' and part.ready > 0 and part.limits then
    refresh(part)
  else
    touched[name] = nil
  end
end
save()
return count
