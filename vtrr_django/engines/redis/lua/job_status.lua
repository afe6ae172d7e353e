-- Read everything about one job in a single step.
--
-- NEEDS    clock
-- KEYS     task inflight_task meta details timeouts lease_info attempts finished
-- ARGV     2 id
-- RETURNS  For a live job: leased (0|1), task, meta, details, timeouts, lease_info and attempts.
--          Otherwise one value: the time of its outbox entry in seconds, or "" if that is unknown.

local id = ARGV[2]
local leased = call('HGET', key.inflight_task, id)
local task = leased or call('HGET', key.task, id)
if not task then
  local ended = call('ZSCORE', key.finished, 'i' .. id)
  return { ended or call('ZSCORE', key.finished, 'r' .. id) or '' }
end
return {
  leased and '1' or '0',
  task,
  call('HGET', key.meta, id) or '',
  call('HGET', key.details, id) or '',
  call('HGET', key.timeouts, id) or '',
  call('HGET', key.lease_info, id) or '',
  call('HGET', key.attempts, id) or '',
}
