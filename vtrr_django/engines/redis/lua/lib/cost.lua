-- Module: charge partitions for run time (COST="runtime"), as in domain/leasing/fairness.py.
--
-- NEEDS    partitions
-- KEYS     queue current_virtual_time

local UNCONTESTED = -1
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

local function others_wait(part)
  return call('ZCARD', key.queue) > (part.head == '' and 0 or 1)
end

-- Return the seconds to record as charged for a new lease.
local function start(part)
  return others_wait(part) and 0 or UNCONTESTED
end

-- Charge for a running job, and return the same. Once no other partition waits, the rest is free.
local function renew(part, runtime, charged)
  if charged == UNCONTESTED or not others_wait(part) then return UNCONTESTED end
  move(part, after_charge(part, runtime - charged, runtime))
  return runtime
end

-- If no other partition is waiting, the queue's virtual time advances too, so nothing is owed.
local function finish(part, runtime, charged)
  local alone = not others_wait(part)
  if charged == UNCONTESTED and not alone then return end
  move(part, after_charge(part, runtime - math.max(0, charged), runtime))
  if alone then
    virtual_time = part.virtual_time
    call('SET', key.current_virtual_time, text(virtual_time))
  end
end

return { after_lease = after_lease, start = start, renew = renew, finish = finish }
