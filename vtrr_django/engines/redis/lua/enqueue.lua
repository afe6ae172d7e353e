-- Store new jobs, all or none.
--
-- NEEDS    insert
-- ARGV     2 jobs, 3 shares (see insert.lua), 4 ids of ended jobs to ignore, each ending with \30,
--          5 "1" with RERUN_FINISHED_IDS
-- RETURNS  the conflicts, as in find_jobs.lua. If there are any, nothing was stored.
-- ERRORS   OOM before the first write, when Redis is out of memory

local found = find_conflicts(ARGV[2], set_of(ARGV[4]), ARGV[5] == '1')
if #found == 0 then
  store(ARGV[2], ARGV[3], {})
  save()
end
return found
