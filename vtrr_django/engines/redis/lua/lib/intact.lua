-- Module: find out whether Redis has lost data of a queue with RELIABLE_ENQUEUE.
--
-- NEEDS    clock
-- KEYS     state receipts meta details msg_id settings limits partition task inflight inflight_task
--          lease line scheduled staged queue waiting outbox_completed outbox_failed outbox_results
--          backlog
--
-- A write recreates an evicted key, so the key's existence proves nothing. A hash therefore has a
-- marker field, and a stream has an unused consumer group. The other keys must match their counts.
--
-- state    also has "record", "epoch" and "stamp" (see models/records.py), "server" (its run_id),
--          "stage", "rebuild", "restored" and "heard_at" (see reopen.lua), "quiet_since" and
--          "quiet_until" (see roll_call.lua), "leases_until" (see records/leases.py), and "@" + each
--          address that jobs were pushed to

local MARKER = '\0intact'
local COUNTED = '\0counted' -- Earlier releases prune this, with the settings of the same name.
local EMPTY = '0 0 0 0 - '
local outboxes = { key.outbox_completed, key.outbox_failed, key.outbox_results }
local job_hashes = { key.receipts, key.meta, key.details, key.msg_id }
local marked = { key.receipts, key.meta, key.details, key.msg_id, key.settings, key.limits }

local function has_group(outbox)
  return call('EXISTS', outbox) == 1 and #call('XINFO', 'GROUPS', outbox) > 0
end

local function mark_jobs()
  for _, where in ipairs(job_hashes) do call('HSET', where, MARKER, '') end
  for _, outbox in ipairs(outboxes) do
    if not has_group(outbox) then call('XGROUP', 'CREATE', outbox, 'intact', '$', 'MKSTREAM') end
  end
end

local function mark_settings()
  call('HSET', key.settings, MARKER, '- 1 - 0')
  call('HSET', key.limits, MARKER, '||||')
  call('HSET', key.partition, COUNTED, EMPTY)
end

-- Return a text that changes with every restart and failover, unless INFO is denied.
local function server()
  local info = redis.pcall('INFO', 'server')
  local at = type(info) == 'string' and string.find(info, 'run_id:', 1, true)
  return at and string.sub(info, at + 7, at + 46) or '-'
end

local function count_waiting()
  local packed = tonumber(call('HGET', key.state, 'backlog') or '0')
  return call('ZCARD', key.line) + packed + call('ZCARD', key.scheduled)
end

local function has_partitions(waiting)
  if call('HEXISTS', key.partition, COUNTED) == 1 then return true end
  for _, record in ipairs(call('HVALS', key.partition)) do
    local ready, scheduled = string.match(record, '^%d+ (%d+) (%d+) ')
    waiting = waiting - (tonumber(ready or '') or 0) - (tonumber(scheduled or '') or 0)
  end
  if waiting ~= 0 then return false end
  call('HDEL', key.partition, COUNTED) -- Avoids an OOM error. See lease.lua.
  call('HSET', key.partition, COUNTED, EMPTY)
  for _, where in ipairs({ key.settings, key.limits }) do
    for _, name in ipairs(call('HKEYS', where)) do
      if name ~= MARKER then call('HSETNX', key.partition, name, EMPTY) end
    end
  end
  return true
end

-- Check the keys without which a job would start or end wrongly.
local function has_jobs()
  for _, where in ipairs(marked) do
    if call('HEXISTS', where, MARKER) == 0 then return false end
  end
  local tasks, leased = call('HLEN', key.task), call('HLEN', key.inflight_task)
  local waiting = count_waiting()
  return tasks >= waiting and tasks + leased + 1 >= call('HLEN', key.meta)
    and call('ZCARD', key.inflight) == leased and call('HLEN', key.lease) == leased
    and has_partitions(waiting)
end

local function has_outboxes()
  for _, outbox in ipairs(outboxes) do
    if not has_group(outbox) then return false end
  end
  return true
end

-- Return whether some tasks are in no index yet, because of vtrr-queue or a large enqueue.
local function has_arrivals()
  for _, field in ipairs(call('HKEYS', key.staged)) do
    if string.find(field, ' ', 1, true) then return true end
  end
  for from = 0, call('ZCARD', key.queue) - 1, 100 do
    for _, id in ipairs(call('ZRANGE', key.queue, from, from + 99)) do
      if not string.find(call('HGET', key.meta, id) or '', '^%d+,') then return true end
    end
  end
  return false
end

-- Check the keys without which a job would never start.
local function has_indexes()
  local waiting = count_waiting()
  if call('HLEN', key.task) > waiting and not has_arrivals() then return false end
  if call('EXISTS', key.line) == 1 and call('EXISTS', key.waiting) == 0 then return false end
  local packed = tonumber(call('HGET', key.state, 'backlog') or '0')
  if packed > 0 and call('EXISTS', key.backlog) == 0 then return false end
  for _, name in ipairs(call('ZRANGE', key.waiting, 0, 19)) do
    local head = string.match(call('HGET', key.partition, name) or '', '^%d+ %d+ %d+ %d+ %S+ (.+)$')
    if head and not call('ZSCORE', key.queue, head) then return false end
  end
  return true
end

local function is_whole()
  return has_jobs() and has_outboxes() and has_indexes()
end

return { MARKER = MARKER, mark_jobs = mark_jobs, mark_settings = mark_settings, server = server,
         has_jobs = has_jobs, has_outboxes = has_outboxes, is_whole = is_whole }
