-- Decide whether a site may use the queue, and record that it does. See ownership.py.
--
-- NEEDS    clock
-- KEYS     owner task inflight_task old_task staged outbox_completed outbox_failed outbox_results
-- ARGV     2 "read", "claim", "force", or "defer" to let a flushed queue's owner return first,
--          3 the site's id or "" if its database is unavailable, 4 its instance, 5 its address,
--          6 its cache's prefix, 7 a new token, 8 the seconds after which a silent owner loses an
--          empty or flushed queue, 9 the seconds in which it must answer a new address, 10 the
--          seconds since the site last read its database, 11... the addresses that it found there
-- RETURNS  1 the owner's token, "-" if there is no owner, "" if it is another site, or "?" until
--          that is known, 2 the number of that site's jobs, 3 1 if the owner must answer again
--
-- owner    hash: "token", "id", "instance", "seen" (microseconds), and "@" + each address of its
--          database, with the prefix that was last used there. A deferring site only sets "seen".
--          "read" is when it last read that database, "?" + an address is when that one arrived,
--          and "asked" is when the owner was last made to answer.

local mode, id, instance, address, prefix = ARGV[2], ARGV[3], ARGV[4], '@' .. ARGV[5], ARGV[6]
local silence, patience, read_at = ARGV[8] * 1e6, ARGV[9] * 1e6, now - math.floor(ARGV[10] * 1e6)
local MARGIN = 3e6 -- The time that a new address takes to record itself in its database.

local fields, owner, has_prefix = call('HGETALL', key.owner), {}, false
for at = 1, #fields, 2 do
  owner[fields[at]] = fields[at + 1]
  has_prefix = has_prefix or (string.sub(fields[at], 1, 1) == '@' and fields[at + 1] == prefix)
end

local is_owner = owner[address] ~= nil
if id ~= '' then
  -- A recreated database has a new id. A copy has the same id, but another address.
  is_owner = owner.instance == instance or (owner.id == id and is_owner)
end

-- Return "moved" if the owner's database is gone, "copy" if it is in use, or else "?".
local function compare_with_owner()
  local arrived, read = tonumber(owner['?' .. ARGV[5]]), tonumber(owner.read or 0)
  local has_answered = arrived and read - arrived - MARGIN > 0
  if now >= read + silence then return 'moved' end
  if arrived and not has_answered and now >= arrived + patience then return 'moved' end
  if not arrived or (now > read + silence / 2 and tonumber(owner.asked) < read) then
    -- With another token, the owner's next command makes it read its database and come here.
    redis.pcall('HSET', key.owner, 'token', ARGV[7], 'asked', text(now), '?' .. ARGV[5],
      text(arrived or now))
  end
  return has_answered and 'copy' or '?'
end

local may_have_moved = owner.id == id and has_prefix and now < read_at + patience
local is_asking = may_have_moved and not is_owner and (mode == 'claim' or mode == 'defer')
local verdict = is_asking and compare_with_owner()
if verdict == '?' then return { '?', 0, 0 } end

local unchanged = { (is_owner and owner.token) or (owner.token and '') or '-', 0, 0 }
if (owner.token or mode == 'defer') and not (is_owner or verdict == 'moved') and mode ~= 'force' then
  if not owner.seen then redis.pcall('HSET', key.owner, 'seen', text(now)) end
  local jobs = call('HLEN', key.task) + call('HLEN', key.inflight_task) + call('HLEN', key.old_task)
    + call('XLEN', key.outbox_completed) + call('XLEN', key.outbox_failed)
    + call('XLEN', key.outbox_results)
  local is_silent = now - tonumber(owner.seen or now) >= silence
  if jobs > 0 or call('EXISTS', key.staged) == 1 or not is_silent then return { '', jobs, 0 } end
end
if mode == 'read' or id == '' then return unchanged end

-- A server that refuses writes can still be read. This also avoids an OOM error. See lease.lua.
if type(redis.pcall('HDEL', key.owner, 'seen')) == 'table' then return unchanged end
if not is_owner then call('DEL', key.owner) end
local token = is_owner and owner.token or ARGV[7]
call('HSET', key.owner, 'token', token, 'id', id, 'instance', instance, 'seen', text(now),
  'read', text(math.max(read_at, is_owner and tonumber(owner.read) or 0)), address, prefix)
for at = 11, is_owner and #ARGV or 0 do -- These have written to the owner's own database.
  if owner['?' .. ARGV[at]] then call('HSET', key.owner, '@' .. ARGV[at], prefix) end
end
local is_outdated = is_owner and read_at - MARGIN <= tonumber(owner.asked or 0)
return { token, 0, is_outdated and 1 or 0 }
