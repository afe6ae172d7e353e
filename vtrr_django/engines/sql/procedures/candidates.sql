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
    SELECT q.paused, GREATEST(0, q.throttled_until - now) AS throttled_for, (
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
        RETURN '{"paused": true}';
    ELSIF facts.throttled_for > 0 THEN
        RETURN jsonb_build_object('paused', true, 'throttled_for', facts.throttled_for);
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
        'unblocked', unblocked, 'outdated', unblocked, 'blocked_for', blocked_until_ - now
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

-- Lock eligible partitions and add them to "tenants" until n are not "busy". Skip locked ones.
CREATE FUNCTION vtrr_v_add_front(INOUT tenants anyarray, name text, n int, busy text[])
LANGUAGE plpgsql AS $$
DECLARE
    tenant vtrr_django_partition;
    known bigint[] := '{}';
    wanted int := n;
    seen int;
    free int;
BEGIN
    FOREACH tenant IN ARRAY tenants LOOP
        known := known || tenant.id;
        n := n + tenant.eligible::int;  -- Already listed, so it must not use up one of n.
    END LOOP;
    FOREACH wanted IN ARRAY ARRAY[n, n + cardinality(busy)] LOOP
        seen := 0;
        free := 0;
        FOR tenant IN
            SELECT * FROM vtrr_django_partition WHERE queue = name AND eligible
            ORDER BY virtual_time, head_id LIMIT wanted FOR NO KEY UPDATE SKIP LOCKED
        LOOP
            IF tenant.id <> ALL(known) THEN
                known := known || tenant.id;
                tenants := array_append(tenants, tenant);
            END IF;
            seen := seen + 1;
            free := free + (tenant.partition_key <> ALL(busy))::int;
            EXIT WHEN free = n;
        END LOOP;
        EXIT WHEN free = n OR seen < wanted;
    END LOOP;
END $$;

-- Lock the outdated partitions and the next n eligible ones, and add them to an empty array.
--
-- If other transactions have locked all eligible partitions, wait for one if "may_wait". That could
-- deadlock if this transaction has locked any, so the worker then calls again.
CREATE FUNCTION vtrr_v_lock_candidates(
    INOUT tenants anyarray, name text, n int, outdated text[], busy text[], may_wait boolean
) LANGUAGE plpgsql AS $$
DECLARE
    first_id bigint;
BEGIN
    IF outdated <> '{}' THEN
        tenants := ARRAY(
            SELECT tenant FROM (SELECT DISTINCT unnest(outdated) AS key) keys, LATERAL (
                SELECT p AS tenant FROM vtrr_django_partition p
                WHERE queue = name AND partition_key BETWEEN key AND key AND NOT paused
                ORDER BY partition_key FOR NO KEY UPDATE SKIP LOCKED
            ) locked
        );
    END IF;
    tenants := vtrr_v_add_front(tenants, name, n, busy);
    IF cardinality(tenants) = 0 AND may_wait THEN
        SELECT id INTO first_id FROM vtrr_django_partition WHERE queue = name AND eligible
        ORDER BY virtual_time, head_id LIMIT 1;
        IF FOUND THEN
            PERFORM FROM vtrr_django_partition WHERE id = first_id FOR NO KEY UPDATE;
            tenants := vtrr_v_add_front(tenants, name, n, busy);
        END IF;
    END IF;
END $$;
