-- Lease jobs in fair order. This repeats lease.py, picking.py and slots.py.

-- Lease the chosen jobs, and return the fields of ReadyJob. The arrays have an element for each.
CREATE FUNCTION vtrr_v_mark_leased(
    request jsonb, seqs bigint[], claims bigint[], charges float8[], now bigint
) RETURNS json LANGUAGE plpgsql AS $$
DECLARE
    -- A job gets a new address if another worker unmarks it, so this must be a separate statement.
    addresses tid[] := ARRAY(
        SELECT ctid FROM vtrr_django_job WHERE seq = ANY(seqs) AND state + 0 = :READY
        ORDER BY seq FOR NO KEY UPDATE
    );
    jobs json;
BEGIN
    IF cardinality(addresses) < cardinality(seqs) THEN
        RAISE serialization_failure USING MESSAGE = 'A job was changed while it was being leased.';
    END IF;
    WITH leased AS (
        UPDATE vtrr_django_job
        SET state = :LEASED, token = (request ->> 'prefix') || seq,
            claimed_by = request ->> 'worker_id', claimed_at = claims[array_position(seqs, seq)],
            lease_expires_at = now + (request -> 'length')::bigint,
            charged = COALESCE(charges[array_position(seqs, seq)], charged)
        WHERE ctid = ANY(addresses) RETURNING *
    )
    SELECT json_agg(json_build_array(:READY_JOB) ORDER BY array_position(seqs, seq))
    INTO jobs FROM leased;
    RETURN jobs;
END $$;

-- Clear NOT_ACTIVATED on new jobs, except in the "skipped" partitions, which were locked.
CREATE FUNCTION vtrr_v_clear_marks(jobs jsonb, skipped text[]) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    UPDATE vtrr_django_job SET lease_expires_at = NULL WHERE ctid = ANY(ARRAY(
        SELECT ctid FROM vtrr_django_job
        WHERE lease_expires_at + 0 = :NOT_ACTIVATED AND seq = ANY(ARRAY(
            SELECT key::bigint FROM jsonb_each_text(jobs) WHERE value <> ALL(skipped)
        ))
        ORDER BY seq FOR NO KEY UPDATE SKIP LOCKED
    ));
END $$;

-- Read up to "most" jobs of each partition that come after a position in its backlog, or from the
-- start if that is NULL. "owners" has the index of each job's key.
CREATE FUNCTION vtrr_v_next_jobs(
    name text, keys text[], most int,
    after_precedences smallint[], after_times bigint[], after_seqs bigint[],
    OUT owners int[], OUT ids text[], OUT seqs bigint[], OUT precedences smallint[],
    OUT times bigint[], OUT weights int[], OUT sizes int[]
) LANGUAGE plpgsql AS $$
BEGIN
    SELECT array_agg(owner::int), array_agg(id::text), array_agg(seq), array_agg(precedence),
        array_agg(scheduled_at), array_agg(weight), array_agg(size)
    INTO owners, ids, seqs, precedences, times, weights, sizes
    FROM unnest(keys) WITH ORDINALITY listed (key, owner), LATERAL (
        SELECT id, seq, precedence, scheduled_at, weight, octet_length(payload) AS size
        FROM vtrr_django_job
        WHERE queue = name AND state = :READY AND partition_key = key
            AND (precedence, scheduled_at, seq) > (
                COALESCE(after_precedences[owner], '-32768'), COALESCE(after_times[owner], 0),
                COALESCE(after_seqs[owner], 0)
            )
        ORDER BY precedence, scheduled_at, seq LIMIT most
    ) jobs;
END $$;

-- Return where partition "own" belongs in "waiting", sorted by virtual time and then next job.
CREATE FUNCTION vtrr_v_place(waiting int[], tags float8[], heads text[], own int)
RETURNS int LANGUAGE plpgsql AS $$
DECLARE
    low int := 1;
    high int := cardinality(waiting) + 1;
    middle int;
BEGIN
    WHILE low < high LOOP
        middle := (low + high) / 2;
        IF (tags[waiting[middle]], heads[waiting[middle]] COLLATE "C") < (tags[own], heads[own])
        THEN
            low := middle + 1;
        ELSE
            high := middle;
        END IF;
    END LOOP;
    RETURN low;
END $$;

-- Lease a job for each of the request's "slots". The results are those of LeaseResult.
CREATE FUNCTION vtrr_v_lease(
    config jsonb, request jsonb, arrivals jsonb, may_wait boolean,
    OUT jobs json, OUT busy int, OUT kept_reserve boolean, OUT waits jsonb,
    OUT activated text[], OUT deactivated text[], OUT still_active text[], OUT unknown_plans text[]
) LANGUAGE plpgsql :SETTINGS AS $$
DECLARE
    name text := config ->> 'queue';
    measured boolean := (config -> 'measured')::boolean;
    counts_slots boolean := (config -> 'counts_slots')::boolean;
    has_limits boolean := (config -> 'has_limits')::boolean;
    unreserved int := (request ->> 'unreserved')::int;
    slots int[] := (request ->> 'slots')::int[];
    n int := cardinality(slots);
    outdated text[] := '{}';
    holders text[] := '{}';  -- A partition's key for each slot that it holds.
    current_period bigint;
    current_tag float8;
    now bigint;
    tenant vtrr_django_partition;
    saved vtrr_django_partition[];
    most int;
    rate bigint[];
    start record;

    -- These have an element for each job that has been read.
    job_owners int[];
    job_ids text[];
    job_seqs bigint[];
    job_precedences smallint[];
    job_times bigint[];
    job_weights int[];
    job_sizes int[];
    more record;
    job int;

    -- These have an element for each candidate.
    tenants vtrr_django_partition[] := '{}';
    keys text[] := '{}';
    after_precedences smallint[];
    after_times bigint[];
    after_seqs bigint[];
    tags float8[];
    leased_tags float8[];
    shares float8[];
    quick boolean[];
    is_changed boolean[];
    room bigint[];
    taken int[];
    is_limited boolean[];
    held int[];
    fetched int[];  -- How many of its jobs were requested.
    next_jobs int[];
    heads text[];  -- The next job's id.

    waiting int[] := '{}';  -- The candidates that can start a job, in the order of their tags.
    crowded boolean;
    slot int;
    place int;
    own int;
    first_tag float8;
    own_tag float8;
    members int;  -- The size of the round, once it has been counted.
    reserved boolean;
    front_held int[];
    front_shares float8[];
    front_quick boolean[];
    pairs bigint[] := '{}';  -- candidate << 32 | slot, if that slot has one of its jobs.
    kind int;
    prefetch_sizes int[];
    prefetch_kinds int[];

    -- These have an element for each chosen job.
    seqs bigint[];
    owners int[];
    claims bigint[];
    charges float8[];
BEGIN
    kept_reserve := false;
    waits := '{}';
    IF arrivals -> 'outdated' <> '[]' THEN
        outdated := ARRAY(SELECT jsonb_array_elements_text(arrivals -> 'outdated'));
    END IF;
    IF measured OR unreserved IS NOT NULL THEN
        SELECT count(DISTINCT claimed_at), COALESCE(array_agg(partition_key), '{}')
        INTO busy, holders FROM (
            SELECT DISTINCT * FROM (
                SELECT claimed_at, partition_key FROM vtrr_django_job
                WHERE queue = name AND lease_expires_at > vtrr_v_position(
                    config, CASE WHEN unreserved IS NULL THEN 'oldest_lease' ELSE 'since' END
                )
                ORDER BY lease_expires_at
            ) leased
        ) slots_held;
    END IF;
    -- One more shows whether a partition is left waiting.
    tenants := vtrr_v_lock_candidates(
        tenants, name, n + measured::int, outdated, holders, may_wait
    );
    SELECT period INTO current_period FROM vtrr_django_queuestate WHERE queue = name;
    now := vtrr_v_now(config);

    FOREACH tenant IN ARRAY tenants LOOP
        keys := keys || tenant.partition_key::text;
        IF config -> 'positions' -> 'keys' ? tenant.partition_key
            AND tenant.partition_key <> ALL(outdated)
        THEN
            start := vtrr_v_before_head(config, tenant.head_id);
            after_precedences[cardinality(keys)] := start.precedence;
            after_times[cardinality(keys)] := start.at;
            after_seqs[cardinality(keys)] := start.seq;
        END IF;
    END LOOP;
    IF keys <> '{}' THEN
        current_tag := vtrr_v_virtual_time(name);
        most := (n - 1) / cardinality(keys) + 2;  -- An equal part, rounded up, and the next head.
        more := vtrr_v_next_jobs(name, keys, most, after_precedences, after_times, after_seqs);
        job_owners := more.owners;
        job_ids := more.ids;
        job_seqs := more.seqs;
        job_precedences := more.precedences;
        job_times := more.times;
        job_weights := more.weights;
        job_sizes := more.sizes;
        fetched := array_fill(most, ARRAY[cardinality(keys)]);
        taken := array_fill(0, ARRAY[cardinality(keys)]);
    END IF;

    FOR i IN 1..cardinality(tenants) LOOP
        tenant := tenants[i];
        tags[i] := tenant.virtual_time;
        leased_tags[i] := tenant.leased_tag;
        shares[i] := COALESCE(tenant.share, tenant.declared_share);
        IF tenant.period <> current_period OR NOT tenant.eligible THEN
            IF tenant.period <> current_period THEN
                tags[i] := 0;
                leased_tags[i] := 0;
            END IF;
            tags[i] := GREATEST(tags[i], current_tag);
            is_changed[i] := true;
        END IF;
        IF busy IS NOT NULL THEN
            quick[i] := COALESCE(tenant.quick, false);
            held[i] := cardinality(array_positions(holders, keys[i]));
        END IF;
        IF has_limits
            OR num_nonnulls(tenant.in_flight_limit, tenant.rate, tenant.throttled_until) > 0
        THEN
            is_limited[i] := true;
            room[i] := vtrr_v_room(config, tenant);
            rate := vtrr_v_rate(config, tenant.rate, tenant.declared_rate);
            IF vtrr_v_blocked_until(config, tenant, rate, now) IS NOT NULL THEN
                room[i] := 0;
            ELSIF rate IS NOT NULL THEN
                room[i] := LEAST(room[i], vtrr_v_tokens(rate, tenant.empty_at, now));
            END IF;
        END IF;
        next_jobs[i] := array_position(job_owners, i);
        heads[i] := job_ids[next_jobs[i]];
        IF heads[i] IS NOT NULL AND COALESCE(room[i] > 0, true) THEN
            place := vtrr_v_place(waiting, tags, heads, i);
            waiting := waiting[:place - 1] || i || waiting[place:];
        END IF;
    END LOOP;

    crowded := cardinality(waiting) > n;
    FOREACH slot IN ARRAY slots LOOP
        EXIT WHEN cardinality(waiting) = 0;
        place := 1;
        reserved := COALESCE(busy + slot >= unreserved, false);
        IF measured OR reserved THEN
            front_held := '{}';
            front_shares := '{}';
            front_quick := '{}';
            FOREACH own IN ARRAY waiting LOOP
                -- Don't count the slot being filled, so all its jobs are chosen like its first.
                front_held := front_held
                    || held[own] - (own::bigint << 32 | slot = ANY(pairs))::int;
                front_shares := front_shares || shares[own];
                front_quick := front_quick || quick[own];
                EXIT WHEN front_held[cardinality(front_held)] = 0;
            END LOOP;
            place := vtrr_v_choose(front_held, front_shares, front_quick, reserved);
            kept_reserve := place IS NULL;
            EXIT WHEN kept_reserve;
        END IF;
        own := waiting[place];
        job := next_jobs[own];
        kind := CASE WHEN NOT measured OR quick[own] THEN 0 WHEN crowded THEN -1 ELSE own END;
        EXIT WHEN prefetch_sizes[slot] + job_sizes[job] > :PREFETCH_BYTES
            OR prefetch_kinds[slot] <> kind;
        prefetch_sizes[slot] := COALESCE(prefetch_sizes[slot], 0) + job_sizes[job];
        prefetch_kinds[slot] := kind;
        seqs := seqs || job_seqs[job];
        owners := owners || own;
        claims := claims || now - CASE WHEN counts_slots THEN slot ELSE 0 END;
        taken[own] := taken[own] + 1;
        IF busy IS NOT NULL AND own::bigint << 32 | slot <> ALL(pairs) THEN
            pairs := pairs || (own::bigint << 32 | slot);
            held[own] := held[own] + 1;
        END IF;

        own_tag := tags[own];
        first_tag := CASE WHEN measured THEN tags[waiting[1]] ELSE own_tag END;
        IF first_tag > current_tag THEN
            members := CASE WHEN current_tag < vtrr_v_round_start(first_tag) THEN 1 END;
            current_tag := first_tag;
            leased_tags[own] := current_tag;
        END IF;
        waiting := waiting[:place - 1] || waiting[place + 1:];
        IF measured THEN
            tags[own] := vtrr_v_after_charge(
                tags[own], :OVERHEAD * (1 + job_sizes[job] / :OVERHEAD_BYTES), 0, shares[own],
                current_tag
            );
        ELSE
            IF place > 1 THEN  -- Skipped partitions don't save up turns.
                FOR i IN 1..place - 1 LOOP
                    tags[waiting[i]] := tags[own];
                    is_changed[waiting[i]] := true;
                END LOOP;
                waiting := ARRAY(
                    SELECT one FROM unnest(waiting) one ORDER BY tags[one], heads[one] COLLATE "C"
                );
            END IF;
            tags[own] := vtrr_v_after_lease(own_tag, job_weights[job], shares[own], current_tag);
        END IF;
        tags[own] := vtrr_v_without_nudge(tags[own], own_tag);
        IF own_tag = current_tag AND leased_tags[own] < vtrr_v_round_start(own_tag) THEN
            members := 1 + COALESCE(members, vtrr_v_count_round(
                name, current_period, vtrr_v_round_start(own_tag), keys, leased_tags
            ));
            IF members >= 2 * :ROUND_SIZE THEN
                current_tag := (1 + :NUDGE::float8) * GREATEST(
                    tags[own], CASE WHEN measured THEN vtrr_v_last_tag(name, waiting, tags) END
                );
                members := NULL;
            ELSIF members = :ROUND_SIZE THEN
                current_tag := (1 + :NUDGE::float8) * current_tag;
            END IF;
            leased_tags[own] := current_tag;
        END IF;

        next_jobs[own] := CASE WHEN job_owners[job + 1] = own THEN job + 1 END;
        IF taken[own] = fetched[own] THEN
            most := n - cardinality(seqs) + 1;
            more := vtrr_v_next_jobs(
                name, keys[own:own], most,
                job_precedences[job:job], job_times[job:job], job_seqs[job:job]
            );
            fetched[own] := fetched[own] + most;
            next_jobs[own] := CASE WHEN more.ids IS NOT NULL THEN cardinality(job_ids) + 1 END;
            job_owners := job_owners || array_replace(more.owners, 1, own);
            job_ids := job_ids || more.ids;
            job_seqs := job_seqs || more.seqs;
            job_precedences := job_precedences || more.precedences;
            job_times := job_times || more.times;
            job_weights := job_weights || more.weights;
            job_sizes := job_sizes || more.sizes;
        END IF;
        heads[own] := job_ids[next_jobs[own]];
        IF heads[own] IS NOT NULL AND COALESCE(taken[own] < room[own], true) THEN
            place := vtrr_v_place(waiting, tags, heads, own);
            waiting := waiting[:place - 1] || own || waiting[place:];
        END IF;
    END LOOP;

    IF seqs IS NOT NULL THEN
        IF measured THEN
            FOREACH own IN ARRAY owners LOOP
                charges := charges
                    || CASE WHEN own = ALL(waiting[:2]) THEN :UNCONTESTED ELSE 0::float8 END;
            END LOOP;
        END IF;
        jobs := vtrr_v_mark_leased(request, seqs, claims, charges, now);
    END IF;

    FOR i IN 1..cardinality(tenants) LOOP
        tenant := tenants[i];
        tenant.blocked_until := NULL;
        IF is_limited[i] THEN
            rate := vtrr_v_rate(config, tenant.rate, tenant.declared_rate);
            IF rate IS NOT NULL AND taken[i] > 0 THEN
                tenant.empty_at := vtrr_v_spend(rate, tenant.empty_at, now, taken[i]);
            END IF;
            IF heads[i] IS NOT NULL THEN
                tenant.blocked_until := vtrr_v_blocked_until(config, tenant, rate, now);
            END IF;
        END IF;
        tenant.at_limit := heads[i] IS NOT NULL AND COALESCE(taken[i] >= room[i], false);
        IF tenant.blocked_until IS NOT NULL THEN
            waits := waits || jsonb_build_object(keys[i], tenant.blocked_until - now);
            IF tenant.blocked_until = now THEN
                unknown_plans := unknown_plans || keys[i];
            END IF;
        ELSIF heads[i] IS NOT NULL AND NOT tenant.at_limit THEN
            still_active := still_active || keys[i];
            IF NOT tenant.eligible THEN
                activated := activated || keys[i];
            END IF;
            CONTINUE WHEN taken[i] = 0 AND is_changed[i] IS NULL AND keys[i] <> ALL(outdated);
        ELSIF tenant.eligible OR taken[i] >= room[i] THEN
            deactivated := deactivated || keys[i];
        END IF;
        tenant.eligible := heads[i] IS NOT NULL AND NOT tenant.at_limit;
        tenant.head_id := COALESCE(heads[i], '');
        tenant.head_precedence := COALESCE(job_precedences[next_jobs[i]], 0);
        tenant.virtual_time := tags[i];
        tenant.leased_tag := leased_tags[i];
        tenant.period := current_period;
        saved := saved || tenant;
    END LOOP;
    IF saved IS NOT NULL THEN
        PERFORM vtrr_v_save(saved);
    END IF;
    IF arrivals -> 'jobs' <> '{}' THEN
        PERFORM vtrr_v_clear_marks(
            arrivals -> 'jobs', ARRAY(SELECT unnest(outdated) EXCEPT SELECT unnest(keys))
        );
    END IF;
END $$;
