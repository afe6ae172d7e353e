-- Reserve consecutive positions for a bulk enqueue.
--
-- NEEDS    positions
-- KEYS     state staged
-- ARGV     2 number of jobs, 3 enqueue name for bulk_append.lua, or ""
-- RETURNS  the first tick

local first = next_tick()
call('HSET', key.state, 'sequence', text(first + tonumber(ARGV[2]) - 1))
if ARGV[3] ~= '' then call('HSET', key.staged, ARGV[3], 'staged ' .. text(now)) end
return text(first)
