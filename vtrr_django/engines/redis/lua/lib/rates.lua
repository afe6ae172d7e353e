-- Module: partitions' rates, throttles and plans (their PARTITION_RATE and PARTITION_LIMIT), as in
-- domain/leasing/limits.py and domain/settings/rates.py.
--
-- NEEDS    clock
-- KEYS     limits blocked
--
-- limits   hash: key -> "rate|declared_rate|declared_limit|empty_at|throttled_until", with "" for a
--          missing value. A rate is "interval,burst,text". A plan without a rate has "-".
-- blocked  sorted set: partitions whose ready jobs must wait, scored by when to check again.
--          Older workers ignore both keys.

local MAX_WAIT = 60e6

local function load(part, record)
  local rate, declared_rate, declared_limit, empty_at, throttled_until =
    string.match(record or '', '^([^|]*)|([^|]*)|(%d*)|(%d*)|(%d*)$')
  part.limits = { rate = rate or '', declared_rate = declared_rate or '',
    declared_limit = tonumber(declared_limit or ''), empty_at = tonumber(empty_at or ''),
    throttled_until = tonumber(throttled_until or '') }
  return part.limits
end

local function store(part)
  local limits, values = part.limits, { part.limits.rate, part.limits.declared_rate }
  for _, name in ipairs({ 'declared_limit', 'empty_at', 'throttled_until' }) do
    values[#values + 1] = limits[name] and string.format('%d', limits[name]) or ''
  end
  local record = table.concat(values, '|')
  if record == '||||' then return call('HDEL', key.limits, part.name) end
  call('HSET', key.limits, part.name, record)
end

-- Return the interval and burst of the rate in force, or nil.
local function rate_of(limits)
  local rate = limits.rate
  if rate == '' then rate = rule_rate == '?' and limits.declared_rate or rule_rate end
  local interval, burst = string.match(rate, '^([1-9]%d*),(%d+)')
  return tonumber(interval or ''), tonumber(burst or '')
end

-- Return nil if a job may start, or else when to check again. That is now if the plan is unknown.
local function blocked_until(part)
  local limits = part.limits
  local interval, at = rate_of(limits), limits.throttled_until or 0
  if interval and limits.empty_at then at = math.max(at, limits.empty_at + interval) end
  if at > now then return math.min(at, now + MAX_WAIT) end
  return has_plans and limits.declared_rate == '' and now or nil
end

-- Update `blocked`. Return whether the partition is blocked, and whether that is new.
local function block(part, has_jobs)
  local at = has_jobs and blocked_until(part)
  if not at then
    call('ZREM', key.blocked, part.name)
    return false
  end
  return true, call('ZADD', key.blocked, string.format('%d', at), part.name) == 1
end

local function spend(part)
  local interval, burst = rate_of(part.limits)
  if interval then
    part.limits.empty_at = math.max(part.limits.empty_at or 0, now - burst * interval) + interval
    store(part)
  end
end

-- Refund the rate token of a job that was leased at `claimed` and never started. The time since
-- then is deducted once for all jobs of that lease.
local function refund(part, claimed)
  local limits, interval = part.limits, rate_of(part.limits)
  if interval and limits.empty_at then
    part.unrefunded = part.unrefunded or {}
    local held = part.unrefunded[claimed] or now - claimed
    part.unrefunded[claimed] = math.max(0, held - interval)
    limits.empty_at = limits.empty_at - math.max(0, interval - held)
    store(part)
  end
end

-- Return whether the partition has its own rate, a throttle, or a bucket that isn't full.
local function in_use(part)
  local limits = part.limits
  local interval, burst = rate_of(limits)
  return limits.rate ~= '' or (limits.throttled_until or 0) > now
    or (interval and (limits.empty_at or 0) > now - burst * interval)
end

return { load = load, store = store, blocked_until = blocked_until, block = block, spend = spend,
         refund = refund, in_use = in_use }
