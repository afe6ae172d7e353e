-- Shared: the queue's settings, the current time and number formatting.
--
-- KEYS     current_virtual_time
-- ARGV     1 "token partition_limit partition_cap measured max_timeouts outbox_size partition_rate
--          spared queue_limit address". Each is "-" if unset, and the partitions' limit and rate
--          are "?" if they depend on the tenant. `spared` is "jobs,seconds", for overflow.lua.
--
-- state    hash: "sequence" (the last tick, see positions.lua), "paused" (set while paused),
--          "backlog" (the number of packed jobs), "throttled_until" (microseconds),
--          "load_rank" (see loads.lua), "task_pauses" (see domain/job/task_pauses.py)

local call = redis.call

local rule_limit, rule_cap, rule_measured, rule_max_timeouts, rule_outbox_size, rule_rate,
  rule_spared, rule_queue_limit, rule_address =
  string.match(ARGV[1], '^%S+ (%S+) (%S+) (%S+) (%S+) (%S+) (%S+) (%S+) (%S+) (.*)$')
local limit_varies = rule_limit == '?'
local has_plans = limit_varies or rule_rate == '?'
rule_limit, rule_cap = tonumber(rule_limit), tonumber(rule_cap)
rule_max_timeouts, rule_outbox_size = tonumber(rule_max_timeouts), tonumber(rule_outbox_size)
local measured = rule_measured == '1'
local counts_slots = measured or rule_cap ~= nil

local is_rebuilding, quiet_until, saves_leases = false, 0, false -- Set by guard.lua.
local RUNS_AGAIN = '(runs again)' -- The worker of a unique job that roll_call.lua has leased.

local EPOCH = 1577836800000000 -- 2020-01-01, in microseconds
local clock = call('TIME')
local now = tonumber(clock[1]) * 1000000 + tonumber(clock[2]) -- microseconds

local sequence -- The last tick allocated by this call.

-- tostring() would keep only 14 digits. Formatting is slow, also when Redis does it for a command's
-- argument, and a call's jobs share most numbers.
local texts = {}
local function text(number)
  local found = texts[number]
  if not found then
    found = string.format(number % 1 == 0 and number < 1e15 and '%d' or '%.17g', number)
    if number == number then texts[number] = found end -- A table refuses NaN as an index.
  end
  return found
end

local virtual_time
local function current_virtual_time()
  if not virtual_time then
    -- 1 is the first tag of a busy period; vtrr-queue 0.1 begins with 0.
    virtual_time = math.max(1, tonumber(call('GET', key.current_virtual_time) or '') or 1)
  end
  return virtual_time
end
