-- Module: let workers take back the leases that Redis has lost, before their jobs can start again.
--
-- NEEDS    meta
-- USES     records delays
-- KEYS     state task inflight inflight_task lease lease_info lease_marks msg_id fences

-- Start no job for a while. The throttle shows that to operators and to older workers.
local function begin(ends)
  if ends <= now or call('EXISTS', key.task, key.inflight_task) == 0 then return end
  local throttled = tonumber(call('HGET', key.state, 'throttled_until') or '') or 0
  call('HSET', key.state, 'quiet_since', text(now), 'quiet_until', text(ends), 'throttled_until',
    text(math.max(ends, throttled)))
end

-- Give a unique job the key of a running one. Return whether requests may have joined it.
local function mark_running(id)
  local msg_id = records().read_details(id).msg_id
  local digest = string.match(msg_id, '^vtrr%-unique/waiting/([^/]+)')
    or string.match(msg_id, '^vtrr%-unique/draft/%a+/([^/]+)')
  -- The first key's holder may only be prefetched, or come from a snapshot. See second_key().
  local keys = digest and
    { 'vtrr-unique/running/' .. digest, 'vtrr-unique/draft/waiting/' .. digest .. '/running' }
  for _, name in ipairs(keys or {}) do
    if name == msg_id then break end
    if call('HEXISTS', key.msg_id, name) == 0 then
      records().rename(id, name)
      break
    end
  end
  return string.find(msg_id, '^vtrr%-unique/waiting/') ~= nil
end

-- Lease a waiting job to `token`, but only once, because a renewal can arrive after an outcome.
local function take_back(id, token, expires)
  local job = call('HEXISTS', key.task, id) == 1 and read_meta(id)
  if not job or call('ZSCORE', key.fences, token) then return end
  if not (delays().remove(job) or records().leave(job)) then return end
  local part = partition_of(job.name)
  part.leased = part.leased + 1
  call('ZADD', key.fences, text(now / 1e6), token)
  call('HSET', key.inflight_task, id, call('HGET', key.task, id))
  call('HDEL', key.task, id)
  call('ZADD', key.inflight, expires, id)
  call('HSET', key.lease, id, token)
  call('HSET', key.lease_info, id, text(now) .. ' 0 ' .. (mark_running(id) and RUNS_AGAIN or ''))
  refresh(part)
end

-- Take back a lease that the database has. Its job may have just ended, so it counts no timeout.
local function restore(id, token, expires)
  take_back(id, token, expires)
  call('HSET', key.lease_marks, 's' .. token, 1)
end

-- Like take_back, but also replace a lease from an old snapshot that no worker has renewed.
local function renew(id, token, expires)
  local current = call('HGET', key.lease, id)
  if not current then return take_back(id, token, expires) end
  local renewed = tonumber(call('ZSCORE', key.fences, current) or '0')
  if renewed >= tonumber(call('HGET', key.state, 'quiet_since') or '0') / 1e6 then return end
  if current ~= token and call('ZSCORE', key.fences, token) then return end
  call('ZADD', key.fences, text(now / 1e6), token)
  call('HSET', key.lease, id, token)
  if mark_running(id) then -- The snapshot is from between its lease and its start.
    local times = string.match(call('HGET', key.lease_info, id) or '', '^%d+ %S+ ')
    call('HSET', key.lease_info, id, (times or text(now) .. ' 0 ') .. RUNS_AGAIN)
  end
end

return { begin = begin, take_back = take_back, restore = restore, renew = renew }
