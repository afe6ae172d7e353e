-- Module: shorten a full outbox of completed jobs, but spare each tenant's newest entries.
--
-- NEEDS    meta
-- KEYS     outbox_completed outbox_spared
--
-- outbox_spared  hash, which only exists while archiving is far behind: "last" (the newest entry
--                that was checked), "count" (how many of those remain), and ":partition key" ->
--                the ids of its entries among them, oldest first

local CHUNK = 100

-- Spare an entry in place of its tenant's oldest, if necessary. Return how many were deleted.
local function spare(entry, per_tenant)
  local meta = string.match(entry[2][2], '^[^\31]*\31[^\31]*\31([^\31]*)') or ''
  local field = ':' .. read('', meta).name
  local ids = (call('HGET', key.outbox_spared, field) or '') .. entry[1] .. ' '
  local deleted, oldest = 0, nil
  for _ = per_tenant + 1, select(2, string.gsub(ids, ' ', ' ')) do
    oldest, ids = string.match(ids, '^(%S+) (.*)$')
    deleted = deleted + call('XDEL', key.outbox_completed, oldest)
  end
  call('HSET', key.outbox_spared, field, ids)
  return deleted
end

-- Check the oldest of the `excess` entries that don't fit, after `added` jobs have ended.
local function trim(excess, added)
  local per_tenant, seconds = string.match(rule_spared, '^(%d+),(%d+)$')
  local state = call('HMGET', key.outbox_spared, 'last', 'count')
  local last, count = state[1], tonumber(state[2]) or 0
  if excess - count - CHUNK < 0 then return end
  local entries = call('XRANGE', key.outbox_completed, last and '(' .. last or '-', '+',
    'COUNT', math.min(excess - count, CHUNK + added))
  if #entries == 0 then return call('UNLINK', key.outbox_spared) end -- The stream was replaced.
  for _, entry in ipairs(entries) do
    last, count = entry[1], count + 1 - spare(entry, tonumber(per_tenant))
  end
  local expired = math.min(math.floor(now / 1000) - seconds * 1000, string.match(last, '^%d+'))
  count = count - call('XTRIM', key.outbox_completed, 'MINID', '~', text(expired))
  call('HSET', key.outbox_spared, 'last', last, 'count', count)
end

return { trim = trim }
