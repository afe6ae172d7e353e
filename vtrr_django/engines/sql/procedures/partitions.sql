-- Keep partitions consistent with their jobs. This repeats partitions.py and partition_rows.py.
--
-- An old snapshot keeps every version of a partition's row in its indexes. The newest is usually
-- last, so frequent lookups scan backwards and stop at the first match.

CREATE FUNCTION vtrr_v_virtual_time(name text) RETURNS float8 LANGUAGE plpgsql AS $$
BEGIN
    RETURN GREATEST(:FIRST_TAG, (
        SELECT leased_tag FROM vtrr_django_partition
        WHERE queue = name
            AND period = (SELECT period FROM vtrr_django_queuestate WHERE queue = name)
        ORDER BY leased_tag DESC LIMIT 1
    ));
END $$;

CREATE FUNCTION vtrr_v_lock_partitions(name text, keys text[]) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    PERFORM FROM (SELECT DISTINCT one COLLATE "C" AS key FROM unnest(keys) one ORDER BY 1) sorted,
    LATERAL (
        SELECT FROM vtrr_django_partition WHERE queue = name AND partition_key BETWEEN key AND key
        ORDER BY partition_key DESC LIMIT 1 FOR NO KEY UPDATE
    ) p;
END $$;

-- Save the scheduling columns of an array of locked rows.
CREATE FUNCTION vtrr_v_save(tenants anyarray) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    UPDATE vtrr_django_partition p
    SET eligible = t.eligible, at_limit = t.at_limit, head_id = t.head_id,
        head_precedence = t.head_precedence, virtual_time = t.virtual_time,
        leased_tag = t.leased_tag, period = t.period, empty_at = t.empty_at,
        blocked_until = t.blocked_until, quick = t.quick, held_slots = t.held_slots,
        slots_per_share = t.held_slots / COALESCE(p.share, p.declared_share)
    FROM unnest(tenants) t
    WHERE p.ctid = (
        SELECT ctid FROM vtrr_django_partition WHERE id BETWEEN t.id AND t.id
        ORDER BY id DESC LIMIT 1
    );
END $$;

-- Lock partitions in the order of their keys, create missing ones, and recompute their flags.
-- "changed" has those that vtrr_v_recheck() must check after the commit.
CREATE FUNCTION vtrr_v_refresh(
    config jsonb, keys text[], shares jsonb,
    OUT created text[], OUT changed text[], OUT unknown_plans text[], OUT wakes boolean
) LANGUAGE plpgsql :SETTINGS AS $$
DECLARE
    name text := config ->> 'queue';
    key text;
    tenant vtrr_django_partition;
    saved vtrr_django_partition[];
    head record;
    current_period bigint;
    current_tag float8;
    now bigint;
    was_eligible boolean;
    is_full boolean;
BEGIN
    created := '{}';
    changed := '{}';
    unknown_plans := '{}';
    wakes := false;
    IF NOT EXISTS (SELECT FROM vtrr_django_queuestate WHERE queue = name) THEN
        INSERT INTO vtrr_django_queuestate (queue, paused, period) VALUES (name, false, 1)
        ON CONFLICT (queue) DO NOTHING;
    END IF;
    FOR key IN SELECT DISTINCT one COLLATE "C" FROM unnest(keys) one ORDER BY 1 LOOP
        LOOP
            SELECT * INTO tenant FROM vtrr_django_partition
            WHERE queue = name AND partition_key BETWEEN key AND key
            ORDER BY partition_key FOR NO KEY UPDATE;
            EXIT WHEN FOUND;
            INSERT INTO vtrr_django_partition (
                queue, partition_key, declared_share, paused, period, virtual_time, leased_tag,
                eligible, at_limit, head_id, head_precedence
            )
            VALUES (
                name, key, COALESCE((shares -> key)::float8, 1), false, 0, 0, 0, false, false, '', 0
            )
            ON CONFLICT (queue, partition_key) DO NOTHING RETURNING * INTO tenant;
            IF FOUND THEN
                created := created || key;
                EXIT;
            END IF;
        END LOOP;
        IF (shares -> key)::float8 <> tenant.declared_share THEN
            UPDATE vtrr_django_partition SET declared_share = (shares -> key)::float8
            WHERE id = tenant.id;
        END IF;

        SELECT period INTO current_period FROM vtrr_django_queuestate WHERE queue = name;
        SELECT id, precedence INTO head FROM vtrr_django_job
        WHERE queue = name AND state = :READY AND partition_key = key AND NOT tenant.paused
        ORDER BY precedence, scheduled_at, seq LIMIT 1;
        now := vtrr_v_now(config);
        was_eligible := tenant.eligible;
        is_full := head.id IS NOT NULL AND COALESCE(vtrr_v_room(config, tenant) <= 0, false);
        tenant.blocked_until := CASE WHEN head.id IS NOT NULL THEN vtrr_v_blocked_until(
            config, tenant, vtrr_v_rate(config, tenant.rate, tenant.declared_rate), now
        ) END;
        tenant.at_limit := is_full OR tenant.blocked_until IS NOT NULL;
        tenant.eligible := head.id IS NOT NULL AND NOT tenant.at_limit;
        tenant.head_id := COALESCE(head.id, '');
        tenant.head_precedence := COALESCE(head.precedence, 0);
        IF tenant.period <> current_period THEN
            tenant.virtual_time := 0;
            tenant.leased_tag := 0;
        END IF;
        IF tenant.held_slots > 0 AND (config -> 'measured')::boolean THEN
            tenant.held_slots := vtrr_v_recount(config, key, tenant.held_slots);
        END IF;

        IF tenant.eligible AND (tenant.period <> current_period OR NOT was_eligible) THEN
            current_tag := COALESCE(current_tag, vtrr_v_virtual_time(name));
            tenant.virtual_time := GREATEST(tenant.virtual_time, current_tag);
            changed := changed || key;
            wakes := true;
        ELSIF tenant.blocked_until = now THEN
            unknown_plans := unknown_plans || key;
        ELSIF tenant.blocked_until IS NOT NULL THEN
            wakes := wakes OR tenant.blocked_until < now + :MAX_WAIT;
        ELSIF NOT tenant.eligible AND (was_eligible OR is_full) THEN
            changed := changed || key;
        END IF;
        tenant.period := current_period;
        saved := saved || tenant;
    END LOOP;
    PERFORM vtrr_v_save(saved);
END $$;

-- Return up to "most" partitions that are wrongly inactive or have an outdated period.
CREATE FUNCTION vtrr_v_outdated(config jsonb, keys text[], most int DEFAULT NULL)
RETURNS text[] LANGUAGE plpgsql :SETTINGS AS $$
DECLARE
    name text := config ->> 'queue';
BEGIN
    RETURN ARRAY(
        SELECT key FROM unnest(keys) key LEFT JOIN LATERAL (
            SELECT * FROM vtrr_django_partition
            WHERE queue = name AND partition_key BETWEEN key AND key ORDER BY partition_key
        ) p ON true
        WHERE CASE
            WHEN p.eligible
                THEN p.period < (SELECT period FROM vtrr_django_queuestate WHERE queue = name)
            WHEN p.paused OR (p.at_limit AND p.blocked_until IS NOT NULL) THEN false
            WHEN p.at_limit OR (
                SELECT true FROM vtrr_django_job
                WHERE queue = name AND state = :READY AND partition_key = key
                ORDER BY precedence, scheduled_at, seq LIMIT 1
            ) THEN p.id IS NULL OR COALESCE(vtrr_v_room(config, p) > 0, true)
        END
        LIMIT most
    );
END $$;

-- Call vtrr_v_outdated() after a commit. On an error, which would hide the commit, return all keys.
CREATE FUNCTION vtrr_v_recheck(config jsonb, keys text[]) RETURNS text[] LANGUAGE plpgsql AS $$
BEGIN
    RETURN vtrr_v_outdated(config, keys);
EXCEPTION WHEN query_canceled OR OTHERS THEN  -- A migration may have locked a table meanwhile.
    RETURN keys;
END $$;

-- The request has "keys", "shares" and "notify".
CREATE PROCEDURE vtrr_v_refresh_partitions(config jsonb, request jsonb, INOUT reply text)
LANGUAGE plpgsql AS $$
DECLARE
    keys text[] := ARRAY(SELECT jsonb_array_elements_text(request -> 'keys'));
    changes record;
    notifies boolean;
BEGIN
    :READ_COMMITTED
    SET LOCAL synchronous_commit TO off;  -- If this commit is lost, the sweep repeats it.
    changes := vtrr_v_refresh(config, keys, request -> 'shares');
    COMMIT AND CHAIN;

    notifies := changes.wakes AND (request -> 'notify')::boolean;
    IF notifies THEN
        PERFORM pg_notify(:CHANNEL, config ->> 'queue');
    END IF;
    reply := json_build_object(
        'created', changes.created,
        'unknown_plans', changes.unknown_plans,
        'outdated', vtrr_v_recheck(config, changes.changed),
        'notified', notifies
    );
END $$;
