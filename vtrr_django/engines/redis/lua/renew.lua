-- Extend leases.
--
-- NEEDS    meta
-- USES     cost records roll_call
-- KEYS     lease lease_info inflight state
-- ARGV     2 lease seconds, then for each lease: id, token, runtime, delivery count, new token. The
--          last three may be "".
-- RETURNS  1 "1" or "0" for each: whether the old or the new token was current, 2 the new expiry in
--          microseconds if the caller must save its leases, otherwise 0

call('HDEL', key.state, '') -- Avoids an OOM error. See lease.lua.
if is_rebuilding then call('HSET', key.state, 'heard_at', text(now)) end -- See reopen.lua.

local function set_attempts(job, count)
  local created, details = created_at(job), records().read_details(job.id)
  details.deliveries = count
  records().write_details(job.id, details)
  if job.has_details then return end
  job.has_details = true
  job.position = job.position or '64000000000000' -- leased by vtrr-queue 0.2
  records().write_meta(job, created)
end

local done = {}
local expires = text((now + tonumber(ARGV[2]) * 1e6) / 1e6)
for index = 3, #ARGV, 5 do
  local id, token, ran = ARGV[index], ARGV[index + 1], tonumber(ARGV[index + 2])
  local count, fresh = tonumber(ARGV[index + 3]), ARGV[index + 4]
  if quiet_until > now and fresh == '' then roll_call().renew(id, token, expires) end
  local current = call('HGET', key.lease, id)
  local ours = current and (current == token or current == fresh)
  -- The job may not have been restored yet. Its next renewal takes it back.
  done[#done + 1] = (ours or (is_rebuilding and fresh == '')) and '1' or '0'
  if ours then call('ZADD', key.inflight, expires, id) end
  if ours and fresh ~= '' and current ~= fresh then call('HSET', key.lease, id, fresh) end
  if ours and count then set_attempts(read_meta(id) or read(id, '1:'), count) end
  if ours and measured then
    local claimed, charged, worker =
      string.match(call('HGET', key.lease_info, id) or '', '^(%d+) (%S+) (.*)$')
    ran = ran or (claimed and (now - tonumber(claimed)) / 1e6)
    if claimed and ran > tonumber(charged) then
      charged = cost().renew(partition_of(read_meta(id).name), ran, tonumber(charged))
      call('HSET', key.lease_info, id, claimed .. ' ' .. text(charged) .. ' ' .. worker)
    end
  end
end
save()
return { table.concat(done), saves_leases and math.floor(tonumber(expires) * 1e6) or 0 }
