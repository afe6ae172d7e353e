-- Lease jobs in fair order. This repeats lease.py.

-- Lease the jobs that vtrr_v_pick() has chosen, and return the fields of ReadyJob.
CREATE FUNCTION vtrr_v_mark_leased(
    config jsonb, request jsonb, slots int[], picked record, now bigint
) RETURNS json LANGUAGE plpgsql AS $$
DECLARE
    measured boolean := (config -> 'measured')::boolean;
    counts_slots boolean := (config -> 'counts_slots')::boolean;
    seqs bigint[] := picked.seqs;
    owners int[] := picked.owners;
    -- A job is only charged if another partition is left waiting. Two are enough to tell.
    left_waiting int[] := picked.waiting[:2];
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
            claimed_by = request ->> 'worker_id',
            claimed_at = now
                - CASE WHEN counts_slots THEN slots[array_position(seqs, seq)] ELSE 0 END,
            lease_expires_at = now + (request -> 'length')::bigint,
            charged = CASE
                WHEN NOT measured THEN charged
                WHEN owners[array_position(seqs, seq)] = ALL(left_waiting) THEN :UNCONTESTED
                ELSE 0
            END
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

-- Return how many jobs each partition's limit and rate allow, or NULL where it has neither.
CREATE FUNCTION vtrr_v_rooms(config jsonb, tenants anyarray, now bigint, OUT rooms bigint[])
LANGUAGE plpgsql AS $$
DECLARE
    has_limits boolean := (config -> 'has_limits')::boolean;
    tenant vtrr_django_partition;
    rate bigint[];
BEGIN
    FOR own IN 1..cardinality(tenants) LOOP
        tenant := tenants[own];
        CONTINUE WHEN NOT has_limits
            AND num_nonnulls(tenant.in_flight_limit, tenant.rate, tenant.throttled_until) = 0;
        rooms[own] := vtrr_v_room(config, tenant);
        rate := vtrr_v_rate(config, tenant.rate, tenant.declared_rate);
        IF vtrr_v_blocked_until(config, tenant, rate, now) IS NOT NULL THEN
            rooms[own] := 0;
        ELSIF rate IS NOT NULL THEN
            rooms[own] := LEAST(rooms[own], vtrr_v_tokens(rate, tenant.empty_at, now));
        END IF;
    END LOOP;
END $$;

-- Save the "locked" rows that vtrr_v_pick() has changed. The results are those of LeaseResult.
CREATE FUNCTION vtrr_v_save_candidates(
    config jsonb, locked anyarray, current_period bigint, rooms bigint[], picked record, now bigint,
    OUT waits jsonb, OUT activated text[], OUT deactivated text[], OUT still_active text[],
    OUT unknown_plans text[]
) LANGUAGE plpgsql AS $$
DECLARE
    tenant vtrr_django_partition;
    saved vtrr_django_partition[];
    key text;
    has_jobs boolean;
    is_full boolean;
    rate bigint[];
BEGIN
    waits := '{}';
    FOR own IN 1..cardinality(locked) LOOP
        tenant := locked[own];
        key := tenant.partition_key;
        has_jobs := picked.heads[own] IS NOT NULL;
        is_full := COALESCE(picked.taken[own] >= rooms[own], false);
        tenant.blocked_until := NULL;
        IF rooms[own] IS NOT NULL THEN
            rate := vtrr_v_rate(config, tenant.rate, tenant.declared_rate);
            IF rate IS NOT NULL AND picked.taken[own] > 0 THEN
                tenant.empty_at := vtrr_v_spend(rate, tenant.empty_at, now, picked.taken[own]);
            END IF;
            IF has_jobs THEN
                tenant.blocked_until := vtrr_v_blocked_until(config, tenant, rate, now);
            END IF;
        END IF;

        IF tenant.blocked_until IS NOT NULL THEN
            waits := waits || jsonb_build_object(key, tenant.blocked_until - now);
            IF tenant.blocked_until = now THEN  -- It waits for its plan, and not for a time.
                unknown_plans := unknown_plans || key;
            END IF;
        ELSIF has_jobs AND NOT is_full THEN
            still_active := still_active || key;
            IF NOT tenant.eligible THEN
                activated := activated || key;
            END IF;
        ELSIF tenant.eligible OR is_full THEN
            deactivated := deactivated || key;
        END IF;

        tenant.at_limit := has_jobs AND is_full;
        tenant.eligible := has_jobs AND NOT is_full;
        tenant.head_id := COALESCE(picked.heads[own], '');
        tenant.head_precedence := COALESCE(picked.precedences[picked.next_jobs[own]], 0);
        tenant.virtual_time := picked.tags[own];
        tenant.leased_tag := picked.leased_tags[own];
        tenant.held_slots := picked.held[own];
        tenant.slots_per_share := tenant.held_slots / COALESCE(tenant.share, tenant.declared_share);
        tenant.period := current_period;
        IF picked.taken[own] > 0 OR tenant IS DISTINCT FROM locked[own] THEN
            saved := saved || tenant;
        END IF;
    END LOOP;
    IF saved IS NOT NULL THEN
        PERFORM vtrr_v_save(saved);
    END IF;
END $$;

-- Lease a job for each of the request's "slots". "result" has other fields of LeaseResult.
-- "changed" has the partitions that were activated or deactivated.
--
-- In "arrivals", "jobs" maps the seqs of new jobs to their partitions, and "outdated" lists the
-- partitions whose rows must be updated first. "may_wait" allows waiting for a partition's lock.
CREATE FUNCTION vtrr_v_lease(
    config jsonb, request jsonb, arrivals jsonb, may_wait boolean,
    OUT jobs json, OUT result jsonb, OUT changed text[], OUT still_active text[]
) LANGUAGE plpgsql :SETTINGS AS $$
DECLARE
    slots int[] := (request ->> 'slots')::int[];
    outdated text[] := '{}';
    no_rows vtrr_django_partition[] := '{}';  -- It gives vtrr_v_candidates() its rows' type.
    candidates record;
    now bigint;
    most int;
    rooms bigint[];
    picked record;
    saved record;
BEGIN
    result := '{}';
    IF config ? 'queue_limit' THEN
        slots := slots[:vtrr_v_queue_room(config)];
        IF slots = '{}' THEN
            result := '{"at_limit": true}';
            RETURN;
        END IF;
    END IF;
    IF arrivals -> 'outdated' <> '[]' THEN
        outdated := ARRAY(SELECT jsonb_array_elements_text(arrivals -> 'outdated'));
    END IF;
    candidates := vtrr_v_candidates(no_rows, config, request, slots, outdated, may_wait);

    IF cardinality(candidates.tenants) > 0 THEN
        now := vtrr_v_now(config);
        rooms := vtrr_v_rooms(config, candidates.tenants, now);
        -- Read an equal part of the jobs from each partition, rounded up, and its next head.
        most := (cardinality(slots) - 1) / cardinality(candidates.tenants) + 2;
        picked := vtrr_v_pick(
            (config -> 'measured')::boolean, slots, candidates.first_reserved,
            candidates.current_tag, candidates.skipped_tag, candidates.tenants, rooms,
            vtrr_v_first_jobs(config, candidates.tenants, outdated, most), most
        );
        IF picked.seqs IS NOT NULL THEN
            jobs := vtrr_v_mark_leased(config, request, slots, picked, now);
        END IF;
        saved := vtrr_v_save_candidates(
            config, candidates.locked, candidates.current_period, rooms, picked, now
        );
        changed := saved.activated || saved.deactivated;
        still_active := saved.still_active;
        result := jsonb_strip_nulls(jsonb_build_object(
            'busy_slots', candidates.busy,
            'kept_reserve', picked.kept_reserve, 'waits', saved.waits,
            'deactivated', saved.deactivated, 'unknown_plans', saved.unknown_plans,
            'stalled', candidates.stalled
        ));
    END IF;
    IF arrivals -> 'jobs' <> '{}' THEN
        PERFORM vtrr_v_clear_marks(arrivals -> 'jobs', ARRAY(
            SELECT unnest(outdated) EXCEPT SELECT partition_key FROM unnest(candidates.locked)
        ));
    END IF;
END $$;
