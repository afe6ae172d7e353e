-- Compare Redis with its QueueRecord. If it has lost data, empty the queue for a rebuild.
--
-- NEEDS    partitions
-- USES     intact
-- KEYS     state task meta details scheduled receipts old_task old_meta old_details old_scheduled
--          old_receipts inflight_task ended queue current_virtual_time partition_virtual_time
--          inflight lease timeouts line backlog waiting due due_groups held partition round
--          settings limits blocked lease_info lease_marks prefetched load load_member attempts
--          msg_id fences
-- ARGV     2 the record's key, 3 its epoch, 4 its stamp, 5 "1" if the caller has just raised the
--          epoch, which a restart or a loss requires
--
-- old_*    what the queue had before, until the jobs without a record have been saved
-- state    "stage" is the next step of a rebuild, "rebuild" names it, and "restored" counts its
--          jobs. A restart that has kept the stamp only needs the last stage. "heard_at" is when
--          it began, or when a worker last renewed a lease during it.

local function rename(where, old)
  call('UNLINK', old)
  if call('EXISTS', where) == 1 then call('RENAME', where, old) end
end

local function set_jobs_aside()
  call_with_pairs('HSET', key.task, call('HGETALL', key.inflight_task))
  rename(key.task, key.old_task)
  rename(key.meta, key.old_meta)
  rename(key.details, key.old_details)
  rename(key.scheduled, key.old_scheduled)
  rename(key.receipts, key.old_receipts)
end

local function empty(stage)
  if stage ~= 'settings' and stage ~= 'history' then set_jobs_aside() end
  if not intact().has_outboxes() then call('ZREMRANGEBYSCORE', key.ended, '(0', '+inf') end
  call('UNLINK', key.task, key.meta, key.details, key.scheduled, key.receipts, key.inflight_task,
    key.queue, key.current_virtual_time, key.partition_virtual_time, key.inflight, key.lease,
    key.timeouts, key.line, key.backlog, key.waiting, key.due, key.due_groups, key.held,
    key.partition, key.round, key.settings, key.limits, key.blocked, key.lease_info,
    key.lease_marks, key.prefetched, key.load, key.load_member, key.attempts, key.msg_id,
    key.fences)
  call('HDEL', key.state, 'backlog', 'paused', 'task_pauses', 'sender')
  intact().mark_jobs()
  intact().mark_settings()
  call('HSET', key.state, 'stage', 'settings', 'rebuild', text(now), 'restored', '0')
end

call('HDEL', key.state, '') -- Avoids an OOM error. See lease.lua.
local state = call('HMGET', key.state, 'record', 'epoch', 'stamp', 'server', 'stage')
local record, epoch, stamp, server, stage = state[1], state[2], state[3], state[4], state[5]
if record == ARGV[2] and tonumber(epoch or '0') > tonumber(ARGV[3]) then return end
local is_behind = record ~= ARGV[2] or tonumber(stamp or '0') < tonumber(ARGV[4])
local is_lost, has_restarted = is_behind or not intact().is_whole(), server ~= intact().server()
if (is_lost or has_restarted) and ARGV[5] ~= '1' then return end

if is_lost then
  empty(stage)
elseif has_restarted and stage ~= 'settings' then
  -- It may lack the latest jobs, whose records are unconfirmed, and their workers may be renewing.
  call('HSET', key.state, 'rebuild', 'restart ' .. text(now))
  if not stage then call('HSET', key.state, 'stage', 'jobs', 'restored', '0') end
end
if is_lost or has_restarted then call('HSET', key.state, 'heard_at', text(now)) end
call('HSET', key.state, 'record', ARGV[2], 'epoch', ARGV[3], 'server', intact().server())
if is_behind then call('HSET', key.state, 'stamp', ARGV[4]) end
