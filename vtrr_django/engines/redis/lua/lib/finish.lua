-- Shared: finish leases by completing, failing, retrying, snoozing or releasing their jobs.
--
-- NEEDS    meta receipt
-- USES     records cost delays rates slots overflow
-- KEYS     lease lease_info inflight inflight_task meta details timeouts task
--          attempts finished outbox_completed outbox_failed outbox_results
--
-- attempts       hash: id -> the log of earlier attempts (see domain/attempts.py)
-- inflight       sorted set: id, scored by lease expiry in seconds
-- inflight_task  hash: id -> the JSON moved from `task`
-- lease          hash: id -> token
-- lease_info     hash: id -> "claimed charged worker_id" (microseconds, and seconds or -1 if the
--                job took an idle slot). After a retry or snooze, the last part is the text from
--                domain/job/postponement.py, which the next lease of any release replaces.
-- outbox_*       streams of ended jobs. The "job" field has these values, separated by \31:
--                id, task, meta, lease_info, runtime in seconds, end time, details, timeouts
--                Jobs with a result, a batch, or their own id or msg_id have their own stream,
--                which is never trimmed.

local MAX_LOG_LENGTH = 200000
local HELD = '["postponed", "", "The job is waiting for its lock."]' -- See domain/job/locks.py.

-- Delete leases and return their jobs. The first write frees memory, as lease.lua requires.
local function end_leases(ids)
  call('HDEL', key.lease, unpack(ids))
  local metas, infos = call('HMGET', key.meta, unpack(ids)), call('HMGET', key.lease_info, unpack(ids))
  local tasks = call('HMGET', key.inflight_task, unpack(ids))
  call('HDEL', key.lease_info, unpack(ids))
  call('HDEL', key.inflight_task, unpack(ids))
  call('ZREM', key.inflight, unpack(ids))
  local jobs = {}
  for index, id in ipairs(ids) do
    local job = read(id, metas[index] or '1:')
    job.info, job.task = infos[index] or '', tasks[index] or ''
    if not tonumber(string.match(job.info, '^%d+ (%S+) ')) then job.info = text(now) .. ' 0 ' end
    local part = partition_of(job.name)
    part.leased = math.max(0, part.leased - 1)
    if counts_slots then job.claimed = string.match(job.info, '^%d+') end
    jobs[index] = job
  end
  if counts_slots then slots().record(jobs, -1) end
  return jobs
end

-- Return when a lease began (microseconds), and the seconds charged for it so far.
local function lease_of(job)
  local claimed, charged = string.match(job.info, '^(%d+) (%S+) ')
  return tonumber(claimed), tonumber(charged)
end

-- Add a job to the outbox and return the entry's time in seconds. `failure` is nil or {kind,
-- reason, error_class, traceback}. `result` is nil or JSON.
local function send_to_history(job, details, timeouts, runtime, failure, result)
  local record = table.concat({ job.id, job.task, job.meta, job.info, text(runtime), text(now),
    details or '', timeouts or '' }, '\31')
  local log = job.has_details and (failure or result) and call('HGET', key.attempts, job.id) or ''
  local entry
  if failure then
    entry = call('XADD', key.outbox_failed, '*', 'job', record, 'kind', failure[1],
      'reason', failure[2], 'error_class', failure[3], 'traceback', failure[4], 'attempts', log)
  elseif result then
    entry = call('XADD', key.outbox_results, '*', 'job', record, 'result', result, 'attempts', log)
  elseif job.must_archive then
    entry = call('XADD', key.outbox_results, '*', 'job', record)
  elseif rule_outbox_size and rule_spared == '-' then
    -- Completed jobs far beyond the retention would be pruned anyway.
    entry = call('XADD', key.outbox_completed, 'MAXLEN', '~', text(rule_outbox_size), '*',
      'job', record)
  else
    entry = call('XADD', key.outbox_completed, '*', 'job', record)
  end
  return tonumber(string.match(entry, '^%d+')) / 1000
end

-- Complete or fail a job. The caller deletes its `meta`.
local function end_job(job, runtime, failure, result)
  job.must_archive = in_batch(job.task)
  local kept = failure ~= nil or job.must_archive or rule_outbox_size ~= 0
  local details, timeouts, keys
  if job.has_details then
    details, timeouts = call('HGET', key.details, job.id), call('HGET', key.timeouts, job.id)
    keys = records().read_details(job.id)
    if kept and has_own_key(job, keys) then job.must_archive = true end
  end
  local ended = (kept or result) and
    send_to_history(job, details, timeouts, runtime, failure, result)
  end_record(job.id, math.floor(ended and ended * 1000 + 0.5 or now / 1000))
  if failure or result or job.must_archive then
    call('ZADD', key.finished, text(ended), 'r' .. job.id)
  end
  if job.has_details then
    records().release_ids(job.id, keys, kept and ended)
    call('HDEL', key.attempts, job.id)
    call('HDEL', key.details, job.id)
    call('HDEL', key.timeouts, job.id)
  end
end

-- Schedule a job for `due`, in microseconds.
local function schedule(job, due)
  local created = created_at(job)
  job.position = job.position or '64000000000000' -- leased by vtrr-queue 0.2
  records().write_meta(job, created)
  call('HSET', key.task, job.id, job.task)
  job.due = due
  delays().add({ job })
end

-- Add the lease that has just ended to a job's log. `problem` is JSON, or "" if the lease expired.
local function log_attempt(job, problem)
  local log = call('HGET', key.attempts, job.id) or ''
  if #log >= MAX_LOG_LENGTH then return end
  local claimed, worker = string.match(job.info, '^(%d+) %S+ (.*)$')
  call('HSET', key.attempts, job.id, log .. claimed .. '\t' .. worker .. '\t' .. problem .. '\n')
end

-- Set a job's delivery count, or add 1 if `count` is nil.
local function count_attempts(job, count)
  local details = records().read_details(job.id)
  details.deliveries = count or details.deliveries + 1
  records().write_details(job.id, details)
  job.has_details = true
end

-- Make a job ready, at its old position or behind its partition's other jobs.
local function put_back(job, keep_position)
  call('HSET', key.task, job.id, job.task)
  if keep_position and job.position then
    records().restore_position(job)
  else
    records().join(job)
  end
end

-- Apply one outcome, and return whether the job left the queue. An outcome has these values: kind
-- (ack|fail|retry|snooze|release), id, token, delay in microseconds, runtime in seconds ("" to
-- measure it), reason, error_class, traceback, JSON to keep (the result of an ack, the error of a
-- retry or snooze, or ""), a new delivery count (or ""), and "1" to refund its rate token.
-- The reason of a delayed retry or snooze is its encoded postponement.
local function finish(job, kind, delay, runtime, reason, error_class, traceback, json, count,
                      unstarted)
  if kind == 'ack' and string.sub(job.info, -#RUNS_AGAIN) == RUNS_AGAIN then kind = 'release' end
  local part, at_once = partition_of(job.name), kind == 'release'
  if count ~= '' and (job.has_details or count ~= '0') then count_attempts(job, tonumber(count)) end
  local ran = tonumber(runtime)
  if not ran then ran = kind == 'release' and 0 or math.max(0, (now - lease_of(job)) / 1e6) end
  if measured then
    local _, charged = lease_of(job)
    cost().finish(part, ran, charged)
  end
  if part.limits and unstarted == '1' then rates().refund(part, (lease_of(job))) end
  if kind == 'ack' then
    end_job(job, ran, nil, json ~= '' and json or nil)
  elseif kind == 'fail' then
    end_job(job, ran, { 'error', reason, error_class, traceback })
  elseif kind == 'release' then
    put_back(job, true)
  else
    if kind == 'retry' then count_attempts(job) end
    if json ~= '' then
      if not job.has_details then count_attempts(job, 0) end -- The log is only read with details.
      log_attempt(job, json)
    end
    at_once = tonumber(delay) == 0
    if at_once then
      put_back(job, false)
    else
      job.is_held = reason == HELD
      schedule(job, now + tonumber(delay))
      call('HSET', key.lease_info, job.id, text(now) .. ' 0 ' .. reason)
    end
  end
  -- An ineligible partition with ready jobs may just have dropped below its limit.
  if at_once or (part.head == '' and part.ready > 0) then refresh(part) end
  if kind == 'release' and not measured and tonumber(runtime) == 0 then
    move(part, virtual_time_of(part) - job.weight / share_of(part)) -- Give its turn back.
  end
  return kind == 'ack' or kind == 'fail'
end

local OUTCOME = 11

-- Apply the outcomes starting at ARGV[from]. Return a string with "1" or "0" for each.
local function finish_all(from, count, worker)
  if count == 0 then return '' end
  local asked, done, ids, at, gone = {}, {}, {}, {}, {}
  for index = 1, count do asked[index] = ARGV[from + (index - 1) * OUTCOME + 1] end
  local tokens = call('HMGET', key.lease, unpack(asked))
  for index, id in ipairs(asked) do
    local ours = tokens[index] == ARGV[from + (index - 1) * OUTCOME + 2] and not at[id]
    done[index] = ours and '1' or '0'
    if ours then
      ids[#ids + 1] = id
      at[id] = from + (index - 1) * OUTCOME
    end
  end
  if #ids == 0 then return table.concat(done) end
  for _, job in ipairs(end_leases(ids)) do
    local first = at[job.id]
    -- A lease that was taken back after a loss of data doesn't name its worker.
    if string.find(job.info, '^%d+ %S+ $') then job.info = job.info .. worker end
    if finish(job, ARGV[first], unpack(ARGV, first + 3, first + OUTCOME - 1)) then
      gone[#gone + 1] = job.id
    end
  end
  if #gone > 0 then call('HDEL', key.meta, unpack(gone)) end
  if #gone > 0 and rule_spared ~= '-' then
    local excess = call('XLEN', key.outbox_completed) - rule_outbox_size
    if excess > 0 then overflow().trim(excess, #gone) end
  end
  end_busy_period()
  return table.concat(done)
end
