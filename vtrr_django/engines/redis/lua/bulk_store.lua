-- Store one chunk of a committed bulk enqueue.
--
-- NEEDS    insert
-- USES     packed_chunk
-- KEYS     staged finished
-- ARGV     2 enqueue name, 3 chunk number, 4 ids of ended jobs that are in the history,
--          5 ids of pruned jobs (each id ends with \30), 6 "1" when recovering for another process,
--          7 "1" with RERUN_FINISHED_IDS
-- RETURNS  1 "stored", "gone" (already stored) or "undecided" (nothing was stored, because a
--          conflicting ended job is in neither list), 2 the conflicts, whose jobs are skipped

local field = ARGV[2] .. ' ' .. ARGV[3]
local chunks = string.match(call('HGET', key.staged, ARGV[2]) or '', '^committed (%d+)$')
local staged = chunks and call('HGET', key.staged, field)
if not staged then return { 'gone', {} } end

local function unstage()
  call('HDEL', key.staged, field)
  if tonumber(ARGV[3]) == tonumber(chunks) - 1 then
    call('HDEL', key.staged, ARGV[2])
    -- Record the commit, because the enqueuing process may still ask about it.
    if ARGV[6] == '1' then call('ZADD', key.finished, text(now / 1e6), 'e' .. ARGV[2]) end
  end
end

if string.sub(staged, 1, 1) == 'R' then
  unstage()
  packed_chunk().add(string.sub(staged, 2))
  save()
  return { 'stored', {} }
end

local ends = string.find(staged, '\29', 1, true)
local jobs = string.sub(staged, ends + 1)
local kept, skip = set_of(ARGV[4]), {}
local found = find_conflicts(jobs, set_of(ARGV[5]), ARGV[7] == '1')
for _, conflict in ipairs(found) do
  if conflict[2] == 'ended' and not kept[conflict[3]] then return { 'undecided', found } end
  skip[conflict[1]] = true
end

unstage()
store(jobs, string.sub(staged, 2, ends - 1), skip)
save()
return { 'stored', found }
