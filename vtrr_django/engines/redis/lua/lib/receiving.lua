-- Module: give receipts to new jobs. See receipt.lua.
--
-- NEEDS    receipt
-- USES     intact
-- KEYS     state receipts
--
-- A job's `receipt` is its record's token, "?" and the token if the record is only saved after the
-- push, or "" if there is none.

-- Call this before the first write.
local function begin()
  local is_first = call('HSETNX', key.state, '@' .. rule_address, '') == 1
  if is_first and call('HEXISTS', key.state, 'record') + call('EXISTS', key.receipts) == 0 then
    intact().mark_jobs()
  end
end

local function is_repeated(id, receipt)
  return was_received(id, string.match(receipt, '^%??(.*)$'))
end

-- Retire the receipt of an ended job whose id is being used again.
local function retire(id)
  local token = end_record(id, math.floor(now / 1000))
  if token then
    close_fence(id, token)
    call('HDEL', key.receipts, id)
  end
end

local function add(id, receipt)
  local later = string.match(receipt, '^%?(.*)$')
  if later then return close_fence(id, later) end
  call('HSET', key.receipts, id, receipt)
end

return { begin = begin, is_repeated = is_repeated, retire = retire, add = add }
