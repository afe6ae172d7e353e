-- Module: give receipts to new jobs. See receipt.lua.
--
-- NEEDS    partitions receipt
-- USES     intact
-- KEYS     state receipts fences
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

local function token_of(receipt) return string.match(receipt, '^%??(.*)$') end

local function is_repeated(id, receipt) return was_received(id, token_of(receipt)) end

-- Like is_repeated(), for a chunk of jobs that have the same receipt.
local function repeats_any(ids, receipt)
  local token, has_fences = token_of(receipt), call('EXISTS', key.fences) == 1
  for index, found in ipairs(call('HMGET', key.receipts, unpack(ids))) do
    if found == token or (has_fences and is_fenced(ids[index], token)) then return true end
  end
  return false
end

-- Retire the receipt of an ended job whose id is being used again.
local function retire(id)
  local token = end_record(id, math.floor(now / 1000))
  if token then
    close_fence(id, token)
    call('HDEL', key.receipts, id)
  end
end

local function add_all(ids, receipt)
  local later, fields = string.match(receipt, '^%?(.*)$'), {}
  if later then
    for _, id in ipairs(ids) do close_fence(id, later) end
    return
  end
  for index, id in ipairs(ids) do fields[2 * index - 1], fields[2 * index] = id, receipt end
  call_with_pairs('HSET', key.receipts, fields)
end

local function add(id, receipt) add_all({ id }, receipt) end

return { begin = begin, is_repeated = is_repeated, repeats_any = repeats_any, retire = retire,
         add = add, add_all = add_all }
