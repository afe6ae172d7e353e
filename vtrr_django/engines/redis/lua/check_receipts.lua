-- Find out what has become of the jobs of some records. See receipt.lua.
--
-- NEEDS    receipt
-- KEYS     state receipts meta ended fences
-- ARGV     2 "read" to change nothing, or what to do with a job that is missing: "leave" it,
--          "reserve" its fence or "close" that. 3... each record's id and token
-- RETURNS  for each record: "l" if its job is live, "e" if it has ended, or "m" if it is missing

local action = ARGV[2]
local writes = action ~= 'read'

local function check(id, token)
  local receipt, is_live = call('HGET', key.receipts, id), call('HEXISTS', key.meta, id) == 1
  if receipt == token and is_live then return 'l' end
  local has_fence = receipt ~= token and is_fenced(id, token)
  if is_live and not receipt and (has_fence or token == '-') then -- The push preceded the record.
    if writes then call('HSET', key.receipts, id, token) end
    return 'l'
  end
  if receipt == token or has_fence then
    if writes then call('ZADD', key.ended, 'NX', text(math.floor(now / 1000)), id .. ' ' .. token) end
    return 'e'
  end
  if action == 'reserve' then call('ZADD', key.fences, text(-now / 1e6), fence_of(id, token)) end
  if action == 'close' then
    close_fence(id, token)
    call('ZADD', key.ended, '0', id .. ' ' .. token)
  end
  return 'm'
end

if writes then call('HDEL', key.state, '') end -- Avoids an OOM error. See lease.lua.
local states = {}
for index = 3, #ARGV, 2 do states[#states + 1] = check(ARGV[index], ARGV[index + 1]) end
return table.concat(states)
