-- Read the states of jobs by their ids.
--
-- NEEDS    clock
-- KEYS     task inflight_task scheduled
-- ARGV     2... ids
-- RETURNS  for each id, the name of its State, or "" if it is not live

local function state_of(id)
  if call('HEXISTS', key.inflight_task, id) == 1 then return 'LEASED' end
  if call('ZSCORE', key.scheduled, id) then return 'SCHEDULED' end
  return call('HEXISTS', key.task, id) == 1 and 'READY' or ''
end

local states = {}
for index = 2, #ARGV do states[index - 1] = state_of(ARGV[index]) end
return states
