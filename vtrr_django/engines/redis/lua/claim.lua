-- Decide whether a site may use the queue, and record that it does. See ownership.py.
--
-- NEEDS    clock
-- KEYS     owner task inflight_task old_task staged outbox_completed outbox_failed outbox_results
-- ARGV     2 "read", "claim", "force", or "defer" to let a flushed queue's owner return first,
--          3 the site's id or "" if its database is unavailable, 4 its instance, 5 its address,
--          6 its cache's prefix, 7 a new token, 8 the seconds after which a silent owner loses an
--          empty or flushed queue
-- RETURNS  1 the owner's token, "-" if there is no owner, or "" if it is another site, 2 the number
--          of that site's jobs
--
-- owner    hash: "token", "id", "instance", "seen" (microseconds), and "@" + each address of its
--          database, with the prefix that was last used there. A deferring site only sets "seen".

local mode, id, instance, address, prefix = ARGV[2], ARGV[3], ARGV[4], '@' .. ARGV[5], ARGV[6]

local fields, owner, has_prefix = call('HGETALL', key.owner), {}, false
for at = 1, #fields, 2 do
  owner[fields[at]] = fields[at + 1]
  has_prefix = has_prefix or (string.sub(fields[at], 1, 1) == '@' and fields[at + 1] == prefix)
end

local is_owner = owner[address] ~= nil
if id ~= '' then
  -- A recreated database has a new id. A copy has the same id, but another address and prefix.
  is_owner = owner.instance == instance or (owner.id == id and (is_owner or has_prefix))
end

local unchanged = { (is_owner and owner.token) or (owner.token and '') or '-', 0 }
if (owner.token or mode == 'defer') and not is_owner and mode ~= 'force' then
  if not owner.seen then redis.pcall('HSET', key.owner, 'seen', text(now)) end
  local jobs = call('HLEN', key.task) + call('HLEN', key.inflight_task) + call('HLEN', key.old_task)
    + call('XLEN', key.outbox_completed) + call('XLEN', key.outbox_failed)
    + call('XLEN', key.outbox_results)
  local is_silent = now - tonumber(owner.seen or now) >= tonumber(ARGV[8]) * 1e6
  if jobs > 0 or call('EXISTS', key.staged) == 1 or not is_silent then return { '', jobs } end
end
if mode == 'read' or id == '' then return unchanged end

-- A server that refuses writes can still be read. This also avoids an OOM error. See lease.lua.
if type(redis.pcall('HDEL', key.owner, 'seen')) == 'table' then return unchanged end
if not is_owner then call('DEL', key.owner) end
local token = is_owner and owner.token or ARGV[7]
call('HSET', key.owner, 'token', token, 'id', id, 'instance', instance, 'seen', text(now),
  address, prefix)
return { token, 0 }
