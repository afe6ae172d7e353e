-- Count a queue's jobs.
--
-- NEEDS    clock
-- KEYS     state line waiting inflight scheduled outbox_completed outbox_failed outbox_results
-- RETURNS  paused (0|1), ready, scheduled, leased, partitions with ready jobs, earliest ready time
--          of their next jobs (or ""), the time in microseconds, the throttle's end (or ""), the
--          roll call's end (or ""), the paused tasks (or ""), the completed and the failed jobs in
--          the outbox, and each stream's oldest entry id (or "")

-- An entry's id starts with its time in milliseconds.
local function first(outbox)
  local found = call('XRANGE', outbox, '-', '+', 'COUNT', 1)[1]
  return found and found[1] or ''
end

local longest = call('ZRANGE', key.waiting, 0, 0, 'WITHSCORES')
return {
  text(call('HEXISTS', key.state, 'paused')),
  text(call('ZCARD', key.line) + tonumber(call('HGET', key.state, 'backlog') or '0')),
  text(call('ZCARD', key.scheduled)),
  text(call('ZCARD', key.inflight)),
  text(call('ZCARD', key.waiting)),
  longest[2] and text(EPOCH + 10 * tonumber(longest[2])) or '',
  text(now),
  call('HGET', key.state, 'throttled_until') or '',
  call('HGET', key.state, 'quiet_until') or '',
  call('HGET', key.state, 'task_pauses') or '',
  text(call('XLEN', key.outbox_completed) + call('XLEN', key.outbox_results)),
  text(call('XLEN', key.outbox_failed)),
  first(key.outbox_completed),
  first(key.outbox_failed),
  first(key.outbox_results),
}
