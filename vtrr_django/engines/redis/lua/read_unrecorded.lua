-- Read a chunk of the jobs that have no receipt, so that the caller can save their records.
--
-- NEEDS    receipt
-- USES     intact
-- KEYS     state receipts task inflight_task meta details scheduled old_receipts old_task old_meta
--          old_details old_scheduled
-- ARGV     2 the cursor of the scan, 3 a random start for tokens, 4 "1" for the jobs of reopen.lua
-- RETURNS  the next cursor, or 0 at the end, and for each job: id, token, task, meta, details, and
--          its due time in seconds or ""

local is_old = ARGV[4] == '1'

local function read(command, where, old, ...)
  if is_old then where = old end
  return call(command, where, ...)
end

call('HDEL', key.state, '') -- Avoids an OOM error. See lease.lua.
local page = read('HSCAN', key.meta, key.old_meta, ARGV[2], 'COUNT', 200)
local reply = { page[1] }
for index = 1, #page[2], 2 do
  local id = page[2][index]
  local task = id ~= intact().MARKER and read('HEXISTS', key.receipts, key.old_receipts, id) == 0
    and (read('HGET', key.task, key.old_task, id) or call('HGET', key.inflight_task, id))
  if task then
    local details = read('HGET', key.details, key.old_details, id) or ''
    local token = string.find(details, '^%d+ 1 ') and ARGV[3] .. text(index) or '-'
    if not is_old then close_fence(id, token) end
    reply[#reply + 1] = { id, token, task, page[2][index + 1], details,
      read('ZSCORE', key.scheduled, key.old_scheduled, id) or '' }
  end
end
return reply
