-- Delete archived outbox entries, and expire the ids and msg_ids of jobs that ended long ago.
--
-- NEEDS    clock
-- KEYS     outbox_completed outbox_failed outbox_results outbox_spared finished msg_id task
--          inflight_task
-- ARGV     2 completed|failed|results, 3 seconds to keep ids, 4... entry ids
-- RETURNS  the number of ids expired, up to 1000

local EXPIRE_CHUNK = 1000

local outboxes = { completed = key.outbox_completed, failed = key.outbox_failed,
                   results = key.outbox_results }
local outbox = outboxes[ARGV[2]]
local entries = {}
for index = 4, #ARGV do entries[#entries + 1] = ARGV[index] end
local deleted = #entries > 0 and call('XDEL', outbox, unpack(entries)) or 0

-- The entries that overflow.lua has spared are the oldest, so they are archived first.
local spared = ARGV[2] == 'completed' and tonumber(call('HGET', key.outbox_spared, 'count'))
if spared and (spared - deleted <= 0 or call('XLEN', outbox) == 0) then
  call('UNLINK', key.outbox_spared)
elseif spared and deleted > 0 then
  call('HSET', key.outbox_spared, 'count', spared - deleted)
end

-- Keep the ids of jobs that are still in the outbox.
local before = now / 1e6 - tonumber(ARGV[3])
for _, stream in pairs(outboxes) do
  local first = call('XRANGE', stream, '-', '+', 'COUNT', 1)[1]
  if first then before = math.min(before, tonumber(string.match(first[1], '^%d+')) / 1000 - 1) end
end
local old = call('ZRANGEBYSCORE', key.finished, '-inf', text(before), 'LIMIT', 0, EXPIRE_CHUNK)
for _, name in ipairs(old) do
  call('ZREM', key.finished, name)
  if string.sub(name, 1, 1) == 'm' then
    local msg_id = string.sub(name, 2)
    local id = call('HGET', key.msg_id, msg_id)
    if id and call('HEXISTS', key.task, id) + call('HEXISTS', key.inflight_task, id) == 0 then
      call('HDEL', key.msg_id, msg_id)
    end
  end
end
return #old
