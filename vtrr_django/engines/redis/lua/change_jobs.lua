-- Change the tasks and msg_ids of jobs, and delete the jobs that they absorb.
--
-- NEEDS    meta
-- USES     records delays
-- KEYS     task inflight_task msg_id state
-- ARGV     2... for each change: the new task JSON, the new msg_id, and the number of its jobs.
--          Then for each of those, the changed one first: id, leased (0|1), task JSON and msg_id.
-- RETURNS  "1" or "0" for each change

call('HDEL', key.state, '') -- Avoids an OOM error. See lease.lua.

local JOB = 4

local function is_unchanged(at)
  local where = ARGV[at + 1] == '1' and key.inflight_task or key.task
  return call('HGET', where, ARGV[at]) == ARGV[at + 2]
    and records().read_details(ARGV[at]).msg_id == ARGV[at + 3]
end

local function is_free(msg_id)
  local other = call('HGET', key.msg_id, msg_id)
  return not other or records().read_details(other).msg_id ~= msg_id
end

local function remove(id)
  local job = read_meta(id)
  if not delays().remove(job) then records().leave(job) end
  records().erase(id)
  refresh(partition_of(job.name))
end

local done, from = {}, 2
while from <= #ARGV do
  local task, msg_id, first = ARGV[from], ARGV[from + 1], from + 3
  from = first + JOB * tonumber(ARGV[from + 2])
  local renames = msg_id ~= ARGV[first + 3]
  local valid = not renames or is_free(msg_id)
  for at = first, from - 1, JOB do valid = valid and is_unchanged(at) end
  if valid then
    local where = ARGV[first + 1] == '1' and key.inflight_task or key.task
    call('HSET', where, ARGV[first], task)
    if renames then records().rename(ARGV[first], msg_id) end
    for at = first + JOB, from - 1, JOB do remove(ARGV[at]) end
  end
  done[#done + 1] = valid and '1' or '0'
end
save()
return table.concat(done)
