-- Module: charge partitions for run time (COST="runtime"), as in domain/leasing/fairness.py.
--
-- NEEDS    partitions
-- USES     rounds
-- KEYS     queue average
--
-- average  hash: partition key, NUL -> the run time of a job that was charged in the last call.
--          Earlier releases keep each task's average under the partition key alone.

local UNCONTESTED, QUICK_SECONDS = -1, 0.2
local OVERHEAD, OVERHEAD_BYTES = 0.001, 16384
local MAX_LEAD_RUNS, MAX_LEAD_SECONDS = 4, 60

-- Return a partition's virtual time after a charge for a job that has run for `runtime`.
local function after_charge(part, seconds, runtime)
  local current, share = current_virtual_time(), share_of(part)
  local start = math.max(virtual_time_of(part), current)
  local most = current + (MAX_LEAD_RUNS * runtime + MAX_LEAD_SECONDS) / share
  return math.max(start, math.min(start + seconds / share, most))
end

local function after_lease(part, bytes)
  return after_charge(part, OVERHEAD * (1 + math.floor(bytes / OVERHEAD_BYTES)), 0)
end

-- See fairness.after_run(). If the partition is `alone`, the queue's virtual time follows its own.
local function charge(part, runtime, charged, alone)
  local seconds = runtime - math.max(0, charged)
  local current = current_virtual_time()
  local unlimited = math.max(virtual_time_of(part), current) + seconds / share_of(part)
  move(part, after_charge(part, seconds, runtime))
  rounds().advance(part, alone and part.virtual_time or current + (unlimited - part.virtual_time))
  local quick = runtime < QUICK_SECONDS
  if runtime == 0 or quick == part.quick then return end
  part.quick = quick
  call('HSET', key.average, part.name .. NUL, text(runtime))
end

local function others_wait(part)
  local waiting = call('ZCARD', key.queue)
  return waiting > (part.head == '' and 0 or 1)
end

-- Return a new lease's charged seconds: 0, or UNCONTESTED if no other partition waits.
local function start(part)
  return others_wait(part) and 0 or UNCONTESTED
end

-- Charge a running job, and return its charged seconds. Once no others wait, the rest is free.
local function renew(part, runtime, charged)
  if charged == UNCONTESTED or not others_wait(part) then return UNCONTESTED end
  charge(part, runtime, charged)
  return runtime
end

-- Charge an ended job. If no other partition waits, the queue's virtual time advances too.
local function finish(part, runtime, charged)
  local alone = not others_wait(part)
  if charged == UNCONTESTED and not alone then return end
  charge(part, runtime, charged, alone)
end

local function is_quick(part)
  if part.quick == nil then
    local runtime = tonumber(call('HGET', key.average, part.name .. NUL) or '') or math.huge
    part.quick = runtime < QUICK_SECONDS
  end
  return part.quick
end

return { after_lease = after_lease, start = start, renew = renew, finish = finish,
         is_quick = is_quick }
