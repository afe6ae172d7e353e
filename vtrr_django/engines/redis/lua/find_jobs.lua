-- Find live and recently ended jobs by id or msg_id.
--
-- NEEDS    meta
-- KEYS     msg_id task inflight_task finished
-- ARGV     2... "i" followed by an id, or "m" followed by a msg_id
-- RETURNS  for each match: its index from 0, "live" or "ended", id, partition key and task. For an
--          ended job, the last two are "" and the time of its outbox entry in seconds, if known.

local found = {}
for index = 2, #ARGV do
  local name = ARGV[index]
  local is_msg_id = string.sub(name, 1, 1) == 'm'
  local id = string.sub(name, 2)
  if is_msg_id then id = call('HGET', key.msg_id, id) end
  local task = id and (call('HGET', key.task, id) or call('HGET', key.inflight_task, id))
  if task then
    local meta = read_meta(id)
    found[#found + 1] = { index - 2, 'live', id, meta and meta.name or '', task }
  elseif id and not (is_msg_id and is_unique(string.sub(name, 2))) then
    local ended = call('ZSCORE', key.finished, name)
    if ended or is_msg_id then found[#found + 1] = { index - 2, 'ended', id, '', ended or '' } end
  end
end
return found
