-- Apply the fairness rule to locked partitions. This repeats picking.py.
--
-- A partition is identified by its index in "tenants", and most arrays have an element for each.
-- "tags" are their virtual times, and "heads" the ids of their next jobs. "waiting" lists those
-- that can start a job, sorted by tag and then head.

-- Insert partition "own" into "waiting".
CREATE FUNCTION vtrr_v_add_waiting(waiting int[], tags float8[], heads text[], own int)
RETURNS int[] LANGUAGE plpgsql AS $$
DECLARE
    low int := 1;
    high int := cardinality(waiting) + 1;
    middle int := high - 1;  -- It usually goes last.
BEGIN
    WHILE low < high LOOP
        IF (tags[waiting[middle]], heads[waiting[middle]] COLLATE "C") < (tags[own], heads[own])
        THEN
            low := middle + 1;
        ELSE
            high := middle;
        END IF;
        middle := (low + high) / 2;
    END LOOP;
    RETURN waiting[:low - 1] || own || waiting[low:];
END $$;

-- Return the arrays that vtrr_v_pick() starts with. "next_jobs" has indexes into "jobs".
CREATE FUNCTION vtrr_v_unpack(
    tenants anyarray, rooms bigint[], jobs record,
    OUT tags float8[], OUT leased_tags float8[], OUT shares float8[], OUT quick boolean[],
    OUT held int[], OUT next_jobs int[], OUT heads text[], OUT waiting int[]
) LANGUAGE plpgsql AS $$
DECLARE
    tenant vtrr_django_partition;
BEGIN
    waiting := '{}';
    FOR own IN 1..cardinality(tenants) LOOP
        tenant := tenants[own];
        tags[own] := tenant.virtual_time;
        leased_tags[own] := tenant.leased_tag;
        shares[own] := COALESCE(tenant.share, tenant.declared_share);
        quick[own] := COALESCE(tenant.quick, false);
        held[own] := tenant.held_slots;
        next_jobs[own] := array_position(jobs.owners, own);
        heads[own] := jobs.ids[next_jobs[own]];
        IF heads[own] IS NOT NULL AND COALESCE(rooms[own] > 0, true) THEN
            waiting := vtrr_v_add_waiting(waiting, tags, heads, own);
        END IF;
    END LOOP;
END $$;

-- Raise the first "skipped" waiting partitions to "tag", so that they don't save up turns.
CREATE FUNCTION vtrr_v_skip(
    INOUT waiting int[], INOUT tags float8[], heads text[], skipped int, tag float8
) LANGUAGE plpgsql AS $$
BEGIN
    FOR place IN 1..skipped LOOP
        tags[waiting[place]] := tag;
    END LOOP;
    waiting := ARRAY(
        SELECT own FROM unnest(waiting) own ORDER BY tags[own], heads[own] COLLATE "C"
    );
END $$;

-- Choose a job for each of "slots". "jobs" has the first "most" of each partition. Only the end
-- of a round takes the queue's time past "skipped_tag".
--
-- "seqs" and "owners" have an element for each chosen job. "kept_reserve" means that no partition
-- may have the next slot. The other results are the partitions' new values.
CREATE FUNCTION vtrr_v_pick(
    measured boolean, slots int[], first_reserved int, current_tag float8, skipped_tag float8,
    tenants anyarray, rooms bigint[], jobs record, most int,
    OUT seqs bigint[], OUT owners int[], OUT kept_reserve boolean, OUT waiting int[],
    OUT tags float8[], OUT leased_tags float8[], OUT held int[], OUT taken int[],
    OUT heads text[], OUT next_jobs int[], OUT precedences smallint[]
) LANGUAGE plpgsql AS $$
DECLARE
    shares float8[];
    quick boolean[];
    fetched int[] := array_fill(most, ARRAY[cardinality(tenants)]);
    pairs bigint[] := '{}';  -- See vtrr_v_pair().
    prefetch_sizes int[];
    prefetch_kinds int[];
    members int;  -- The size of the round, once it has been counted.
    crowded boolean;
    slot int;
    place int;
    own int;
    job int;
    kind int;
    tag float8;
    first_tag float8;
BEGIN
    SELECT * INTO tags, leased_tags, shares, quick, held, next_jobs, heads, waiting
    FROM vtrr_v_unpack(tenants, rooms, jobs);
    taken := array_fill(0, ARRAY[cardinality(tenants)]);
    crowded := cardinality(waiting) > cardinality(slots);
    FOREACH slot IN ARRAY slots LOOP
        EXIT WHEN cardinality(waiting) = 0;
        place := 1;
        IF (measured OR slot >= first_reserved)
            AND held[waiting[1]] > (vtrr_v_pair(waiting[1], slot) = ANY(pairs))::int
        THEN
            place := vtrr_v_choose(
                waiting, vtrr_v_other_slots(held, pairs, slot), shares, quick,
                slot >= first_reserved
            );
            kept_reserve := place IS NULL;
            EXIT WHEN kept_reserve;
        END IF;
        own := waiting[place];
        job := next_jobs[own];

        -- Add the job to the slot's prefetch, if it fits.
        kind := CASE WHEN NOT measured OR quick[own] THEN 0 WHEN crowded THEN -1 ELSE own END;
        EXIT WHEN prefetch_sizes[slot] + jobs.sizes[job] > :PREFETCH_BYTES
            OR prefetch_kinds[slot] <> kind;
        prefetch_sizes[slot] := COALESCE(prefetch_sizes[slot], 0) + jobs.sizes[job];
        prefetch_kinds[slot] := kind;
        seqs := seqs || jobs.seqs[job];
        owners := owners || own;
        taken[own] := taken[own] + 1;
        IF (measured OR first_reserved IS NOT NULL) AND vtrr_v_pair(own, slot) <> ALL(pairs) THEN
            pairs := pairs || vtrr_v_pair(own, slot);
            held[own] := held[own] + 1;
        END IF;

        -- Advance the virtual times.
        tag := tags[own];
        first_tag := CASE WHEN measured THEN tags[waiting[1]] ELSE LEAST(tag, skipped_tag) END;
        IF first_tag > current_tag THEN
            members := CASE WHEN current_tag < vtrr_v_round_start(first_tag) THEN 1 END;
            current_tag := first_tag;
            leased_tags[own] := current_tag;
        END IF;
        waiting := array_remove(waiting, own);
        IF place > 1 AND NOT measured THEN
            SELECT * INTO waiting, tags FROM vtrr_v_skip(waiting, tags, heads, place - 1, tag);
        END IF;
        tags[own] := vtrr_v_next_tag(
            measured, tag, jobs.weights[job], jobs.sizes[job], shares[own], current_tag
        );
        IF tag = current_tag AND leased_tags[own] < vtrr_v_round_start(tag) THEN
            members := 1 + COALESCE(members, vtrr_v_count_round(tenants, leased_tags, tag));
            IF members >= 2 * :ROUND_SIZE THEN
                current_tag := vtrr_v_next_round(measured, tenants, waiting, tags, own);
                members := NULL;
            ELSIF members = :ROUND_SIZE THEN
                current_tag := (1 + :NUDGE::float8) * current_tag;
            END IF;
            leased_tags[own] := current_tag;
        END IF;

        -- Find the partition's next job.
        IF taken[own] = fetched[own] THEN
            most := cardinality(slots) - cardinality(seqs) + 1;
            jobs := vtrr_v_more_jobs(tenants[own], jobs, job, most);
            fetched[own] := fetched[own] + most;
        END IF;
        next_jobs[own] := array_position(jobs.owners, own, job + 1);
        heads[own] := jobs.ids[next_jobs[own]];
        IF heads[own] IS NOT NULL AND COALESCE(taken[own] < rooms[own], true) THEN
            waiting := vtrr_v_add_waiting(waiting, tags, heads, own);
        END IF;
    END LOOP;
    precedences := jobs.precedences;
END $$;
