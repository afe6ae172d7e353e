-- Find and lock the partitions that a lease chooses from, as in arrivals.py and candidates.py.

-- Return the fields of Arrivals, or NULL if the worker must prepare the lease first.
CREATE FUNCTION vtrr_v_arrivals(config jsonb, n int) RETURNS jsonb LANGUAGE plpgsql :SETTINGS AS $$
DECLARE
    name text := config ->> 'queue';
    now bigint := vtrr_v_now(config);
    since bigint := vtrr_v_position(config, 'since');
    facts record;
    marked record;
    unblocked text[] := '{}';
    blocked_until_ bigint;
    arrivals jsonb;
BEGIN
    SELECT q.paused, q.task_pauses, GREATEST(0, q.throttled_until - now) AS throttled_for, (
        SELECT scheduled_at FROM vtrr_django_job
        WHERE queue = name AND state = :SCHEDULED AND scheduled_at BETWEEN since AND now
        ORDER BY scheduled_at LIMIT 1
    ) AS due, (
        SELECT lease_expires_at FROM vtrr_django_job
        WHERE queue = name AND lease_expires_at BETWEEN GREATEST(since, :NOT_ACTIVATED + 1) AND now
        ORDER BY lease_expires_at LIMIT 1
    ) AS expires, (
        SELECT blocked_until FROM vtrr_django_partition
        WHERE queue = name AND blocked_until > 0 AND NOT paused ORDER BY blocked_until LIMIT 1
    ) AS blocked_until
    INTO facts FROM (SELECT) one LEFT JOIN vtrr_django_queuestate q ON q.queue = name;
    IF facts.due <= now OR facts.expires <= now THEN
        RETURN NULL;
    ELSIF facts.paused THEN
        RETURN jsonb_build_object('paused', true, 'task_pauses', facts.task_pauses);
    ELSIF facts.throttled_for > 0 THEN
        RETURN jsonb_build_object(
            'paused', true, 'task_pauses', facts.task_pauses, 'throttled_for', facts.throttled_for
        );
    END IF;

    blocked_until_ := facts.blocked_until;
    IF blocked_until_ <= now THEN
        SELECT array_agg(partition_key) FILTER (WHERE blocked_until <= now),
            min(blocked_until) FILTER (WHERE blocked_until > now)
        INTO unblocked, blocked_until_ FROM (
            SELECT partition_key, blocked_until FROM vtrr_django_partition
            WHERE queue = name AND blocked_until > 0 AND NOT paused
            ORDER BY blocked_until LIMIT n + :UNBLOCKED_IN_LEASE + 1
        ) blocked;
        unblocked := COALESCE(unblocked, '{}');
        IF cardinality(unblocked) > n + :UNBLOCKED_IN_LEASE THEN
            RETURN NULL;
        END IF;
    END IF;
    arrivals := jsonb_build_object(
        'unblocked', unblocked, 'outdated', unblocked, 'blocked_for', blocked_until_ - now,
        'task_pauses', facts.task_pauses
    );

    SELECT count(*) AS jobs, bool_or(p.id IS NULL) AS has_missing,
        COALESCE(jsonb_object_agg(seq, key), '{}') AS keys,
        array_agg(DISTINCT key) FILTER (
            WHERE NOT (at_limit OR paused OR (eligible AND head_precedence <= precedence))
        ) AS outdated
    INTO marked FROM vtrr_v_marked(config) j LEFT JOIN LATERAL (
        SELECT id, at_limit, paused, eligible, head_precedence FROM vtrr_django_partition
        WHERE queue = name AND partition_key BETWEEN key AND key
        ORDER BY partition_key DESC LIMIT 1
    ) p ON true;
    IF marked.has_missing OR marked.jobs = :MAX_ARRIVALS THEN
        RETURN NULL;
    END IF;
    RETURN arrivals
        || jsonb_build_object('jobs', marked.keys, 'outdated', unblocked || marked.outdated);
END $$;

-- Lock more partitions and add them to "tenants". Skip paused and locked ones.
CREATE FUNCTION vtrr_v_add_keys(INOUT tenants anyarray, name text, keys text[])
LANGUAGE plpgsql AS $$
BEGIN
    tenants := tenants || ARRAY(
        SELECT tenant FROM (
            SELECT DISTINCT key FROM unnest(keys) key
            WHERE key <> ALL(ARRAY(SELECT partition_key FROM unnest(tenants)))
        ) wanted, LATERAL (
            SELECT p AS tenant FROM vtrr_django_partition p
            WHERE queue = name AND partition_key BETWEEN key AND key AND NOT paused
            ORDER BY partition_key FOR NO KEY UPDATE SKIP LOCKED
        ) locked
    );
END $$;

-- Lock the next n eligible partitions and add them to "tenants". Skip locked ones. Starting at the
-- "lowest" virtual time avoids the index entries that an old snapshot keeps. With "skips_served",
-- also skip those that another lease has served since the statement's snapshot.
--
-- If other transactions have locked all of them, wait for one if "may_wait". That could deadlock if
-- this transaction has locked any, so the worker then calls again.
CREATE FUNCTION vtrr_v_add_front(
    INOUT tenants anyarray, name text, n int, lowest float8, skips_served boolean, may_wait boolean
) LANGUAGE plpgsql AS $$
DECLARE
    tenant vtrr_django_partition;
    known bigint[] := '{}';
    first_id bigint;
BEGIN
    FOREACH tenant IN ARRAY tenants LOOP
        known := known || tenant.id;
    END LOOP;
    FOR tenant IN
        SELECT * FROM vtrr_django_partition latest
        WHERE queue = name AND eligible AND virtual_time >= lowest AND (
            NOT skips_served OR virtual_time <= (
                SELECT seen.virtual_time FROM vtrr_django_partition seen WHERE seen.id = latest.id
            )
        )
        ORDER BY virtual_time, head_id LIMIT n FOR NO KEY UPDATE SKIP LOCKED
    LOOP
        IF tenant.id <> ALL(known) THEN
            tenants := array_append(tenants, tenant);
        END IF;
    END LOOP;
    IF cardinality(tenants) = 0 AND may_wait THEN
        SELECT id INTO first_id FROM vtrr_django_partition WHERE queue = name AND eligible
        ORDER BY virtual_time, head_id LIMIT 1;
        IF FOUND THEN
            PERFORM FROM vtrr_django_partition WHERE id = first_id FOR NO KEY UPDATE;
            tenants := vtrr_v_add_front(tenants, name, n, '-Infinity', false, false);
        END IF;
    END IF;
END $$;

-- Bring the virtual times and slots of locked rows up to date. "holders" has the slots, if known.
CREATE FUNCTION vtrr_v_catch_up(
    INOUT tenants anyarray, config jsonb, current_period bigint, current_tag float8, holders jsonb
) LANGUAGE plpgsql AS $$
DECLARE
    measured boolean := (config -> 'measured')::boolean;
    tenant vtrr_django_partition;
BEGIN
    FOR own IN 1..cardinality(tenants) LOOP
        tenant := tenants[own];
        IF tenant.period <> current_period THEN
            tenant.period := current_period;
            tenant.virtual_time := current_tag;
            tenant.leased_tag := 0;
        ELSIF NOT tenant.eligible THEN
            tenant.virtual_time := GREATEST(tenant.virtual_time, current_tag);
        END IF;
        IF holders IS NOT NULL THEN
            tenant.held_slots := COALESCE((holders -> tenant.partition_key)::int, 0);
        ELSIF measured AND NOT (config -> 'counted' ? tenant.partition_key) THEN
            tenant.held_slots := vtrr_v_recount(config, tenant.partition_key, tenant.held_slots);
        END IF;
        tenants[own] := tenant;
    END LOOP;
END $$;

-- Lock the outdated partitions, and all that could get one of "slots". Add their rows to the empty
-- array "locked", and return them after vtrr_v_catch_up() as "tenants".
--
-- With a RESERVE, "busy" counts the queue's slots, and those from "first_reserved" are reserved.
-- The queue's time must not pass "skipped_tag". See vtrr_v_await_turn() for "stalled".
CREATE FUNCTION vtrr_v_candidates(
    INOUT locked anyarray, config jsonb, request jsonb, slots int[], outdated text[],
    may_wait boolean,
    OUT tenants anyarray, OUT current_period bigint, OUT current_tag float8,
    OUT busy int, OUT first_reserved int,
    OUT skipped_tag float8, OUT stalled jsonb
) LANGUAGE plpgsql AS $$
DECLARE
    name text := config ->> 'queue';
    measured boolean := (config -> 'measured')::boolean;
    n int := cardinality(slots);
    unreserved int := (request ->> 'unreserved')::int;
    may_overlap boolean := NOT (config -> 'locks_queue')::boolean;
    lowest float8 := '-Infinity';
    turn record;
    holders jsonb;
    others text[];
BEGIN
    IF outdated <> '{}' THEN
        locked := vtrr_v_add_keys(locked, name, outdated);
        -- They have their old places in the indexes, and must not displace other partitions.
        n := n + (SELECT count(*) FROM unnest(locked) WHERE eligible);
    END IF;
    IF may_overlap AND cardinality(locked) = 0 THEN
        turn := vtrr_v_await_turn(name, request, may_wait);
        IF turn.lowest IS NULL THEN
            RETURN;
        END IF;
        lowest := turn.lowest;
        stalled := turn.stalled;
        may_overlap := turn.is_stuck IS NOT TRUE;
    END IF;
    locked := vtrr_v_add_front(
        locked, name, n + measured::int * (:FRONT_SIZE - 1), lowest,
        may_overlap AND request -> 'prefetch' = '1', may_wait
    );
    IF cardinality(locked) = 0 THEN
        RETURN;
    END IF;
    IF may_overlap THEN
        skipped_tag := vtrr_v_other_tag(locked, lowest - 1);
    END IF;
    IF unreserved IS NOT NULL THEN
        SELECT * INTO busy, holders FROM vtrr_v_read_held(config);
        first_reserved := unreserved - busy;
    END IF;
    SELECT period INTO current_period FROM vtrr_django_queuestate WHERE queue = name;
    current_tag := vtrr_v_virtual_time(name);
    tenants := vtrr_v_catch_up(locked, config, current_period, current_tag, holders);

    IF measured AND vtrr_v_may_pass_front(tenants, slots) THEN
        others := vtrr_v_least_loaded(name, n);
    END IF;
    IF first_reserved <= ANY(slots) THEN
        others := others || vtrr_v_for_reserve(config, n, holders, outdated <> '{}');
    END IF;
    IF others IS NOT NULL THEN
        locked := vtrr_v_add_keys(locked, name, others);
        tenants := tenants || vtrr_v_catch_up(
            locked[cardinality(tenants) + 1:], config, current_period, current_tag, holders
        );
    END IF;
END $$;
