-- Read live jobs by id or msg_id.
--
-- NEEDS    clock
-- KEYS     msg_id task inflight_task meta details
-- ARGV     2... "i" followed by an id, or "m" followed by a msg_id
-- RETURNS  the time in microseconds, and for each job: id, leased (0|1), task, meta and details

local found = { text(now) }
for index = 2, #ARGV do
  local id = string.sub(ARGV[index], 2)
  if string.sub(ARGV[index], 1, 1) == 'm' then id = call('HGET', key.msg_id, id) end
  local leased = id and call('HGET', key.inflight_task, id)
  local task = leased or (id and call('HGET', key.task, id))
  if task then
    found[#found + 1] = { id, leased and '1' or '0', task, call('HGET', key.meta, id) or '1:',
      call('HGET', key.details, id) or '' }
  end
end
return found
