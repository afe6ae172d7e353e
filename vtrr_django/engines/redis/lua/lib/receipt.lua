-- Shared: track which of the database's job records Redis has received, and which have ended.
--
-- NEEDS    clock
-- KEYS     receipts ended fences
--
-- A record has a job's id and a token. The token is "-" for a generated id, which is never reused.
--
-- receipts  hash: id -> token, from the push until the record has been deleted
-- ended     sorted set: "id token" of the records to delete, scored by the milliseconds at which
--           their jobs ended, or 0 if they were removed
-- fences    sorted set: tokens, or ids for "-", scored by seconds. A positive score refuses a late
--           push. A negative one reserves that, because two processes may be pushing the job.

local function fence_of(id, token) return token == '-' and id or token end

local function close_fence(id, token)
  call('ZADD', key.fences, text(now / 1e6), fence_of(id, token))
end

local function is_fenced(id, token)
  return tonumber(call('ZSCORE', key.fences, fence_of(id, token)) or '0') > 0
end

local function was_received(id, token)
  return call('HGET', key.receipts, id) == token or is_fenced(id, token)
end

-- Have a job's record deleted, if it has one. Return its token.
local function end_record(id, milliseconds)
  local token = call('HGET', key.receipts, id)
  if token then call('ZADD', key.ended, 'NX', text(milliseconds), id .. ' ' .. token) end
  return token
end
