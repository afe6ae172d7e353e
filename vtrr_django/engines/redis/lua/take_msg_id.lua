-- Replace a leased job's msg_id, unless another leased job has the new one.
--
-- NEEDS    meta
-- USES     records
-- KEYS     lease msg_id task state
-- ARGV     2 id, 3 token, 4 msg_id, 5 the start of the msg_id for a waiting job that has it
-- RETURNS  1 if the job has the msg_id now, or else 0

call('HDEL', key.state, '') -- Avoids an OOM error. See lease.lua.

local id, msg_id = ARGV[2], ARGV[4]
if call('HGET', key.lease, id) ~= ARGV[3] then return 0 end
local other = call('HGET', key.msg_id, msg_id)
if other and other ~= id and records().read_details(other).msg_id == msg_id then
  if call('HEXISTS', key.task, other) == 0 then return 0 end
  records().rename(other, ARGV[5] .. other)
end
records().rename(id, msg_id)
return 1
