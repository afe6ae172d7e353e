-- Fail a ready job without leasing it.
--
-- NEEDS    finish
-- USES     records
-- KEYS     lease_info task meta
-- ARGV     2 id, 3 reason, 4 error_class
-- RETURNS  1, or 0 if the job is not ready

local job = read_meta(ARGV[2])
if not (job and records().leave(job)) then return 0 end
job.task, job.info = call('HGET', key.task, job.id) or '', text(now) .. ' 0 '
end_job(job, 0, { 'error', ARGV[3], ARGV[4], '' })
call('HDEL', key.task, job.id)
call('HDEL', key.meta, job.id)
call('HDEL', key.lease_info, job.id)
refresh(partition_of(job.name))
end_busy_period()
save()
return 1
