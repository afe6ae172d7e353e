-- Charge for run time (COST="runtime"). This repeats cost.py and QueueLock.

-- Return the keys of the waiting partitions, or at least of two of them.
CREATE FUNCTION vtrr_v_some_waiting(config jsonb, OUT keys text[]) LANGUAGE plpgsql AS $$
DECLARE
    name text := config ->> 'queue';
BEGIN
    keys := ARRAY(
        SELECT partition_key FROM vtrr_django_partition WHERE queue = name AND eligible
        ORDER BY virtual_time, head_id LIMIT 2
    );
    IF cardinality(keys) < 2 THEN  -- A partition with a new job may be waiting too.
        keys := keys
            || vtrr_v_outdated(config, ARRAY(SELECT DISTINCT key FROM vtrr_v_marked(config)), 3);
    END IF;
END $$;

-- Lock the partitions of ended jobs, charge them for the run time, and update their slots. The
-- arrays have an element for each job.
CREATE FUNCTION vtrr_v_charge(
    config jsonb, keys text[], runtimes float8[], charged float8[], claims bigint[]
) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    name text := config ->> 'queue';
    current_tag float8;
    waiting text[];
    tenant vtrr_django_partition;
    tenants vtrr_django_partition[];
    known text[];  -- Their keys.
    freed int[];  -- Their slots in which jobs have ended.
    own int;
    is_alone boolean;
    seconds float8;
    own_share float8;
    unlimited float8;  -- The virtual time if a lead had no limit.
    next_tag float8;
BEGIN
    SELECT array_agg(whole), array_agg(key), array_agg(slots) INTO tenants, known, freed FROM (
        SELECT one COLLATE "C" AS key, count(DISTINCT claim)::int AS slots
        FROM unnest(keys, claims) jobs (one, claim) GROUP BY 1 ORDER BY 1
    ) sorted, LATERAL (
        SELECT p AS whole FROM vtrr_django_partition p
        WHERE queue = name AND partition_key BETWEEN key AND key
        ORDER BY partition_key DESC LIMIT 1 FOR NO KEY UPDATE
    ) locked;
    current_tag := vtrr_v_virtual_time(name);
    waiting := vtrr_v_some_waiting(config);
    FOR i IN 1..cardinality(keys) LOOP
        own := array_position(known, keys[i]);
        is_alone := keys[i] = ALL(waiting);
        CONTINUE WHEN own IS NULL OR (charged[i] = :UNCONTESTED AND NOT is_alone);
        tenant := tenants[own];
        seconds := runtimes[i] - GREATEST(0, charged[i]);
        own_share := COALESCE(tenant.share, tenant.declared_share);
        unlimited := GREATEST(tenant.virtual_time, current_tag) + seconds / own_share;
        tenant.virtual_time := vtrr_v_after_charge(
            tenant.virtual_time, seconds, runtimes[i], own_share, current_tag
        );
        IF runtimes[i] > 0 THEN
            tenant.quick := runtimes[i] < :QUICK_SECONDS;
        END IF;
        next_tag := CASE
            WHEN is_alone THEN tenant.virtual_time
            ELSE current_tag + (unlimited - tenant.virtual_time)  -- See fairness.after_run().
        END;
        IF next_tag > current_tag THEN
            current_tag := next_tag;
            tenant.leased_tag := current_tag;
        END IF;
        tenants[own] := tenant;
    END LOOP;
    FOR i IN 1..COALESCE(cardinality(tenants), 0) LOOP
        tenant := tenants[i];
        tenant.held_slots := vtrr_v_recount(config, known[i], tenant.held_slots - freed[i]);
        tenants[i] := tenant;
    END LOOP;
    PERFORM vtrr_v_save(tenants);
END $$;

CREATE FUNCTION vtrr_v_lock_and_charge(config jsonb, job jsonb)
RETURNS void LANGUAGE plpgsql :SETTINGS AS $$
DECLARE
    name text := config ->> 'queue';
BEGIN
    PERFORM FROM vtrr_django_queuestate WHERE queue = name FOR NO KEY UPDATE;
    PERFORM vtrr_v_charge(
        config, ARRAY[job ->> 'key'], ARRAY[(job -> 'runtime')::float8],
        ARRAY[(job -> 'charged')::float8], ARRAY[0::bigint]
    );
END $$;

-- Charge for an atomic job, after its own transaction has committed.
CREATE PROCEDURE vtrr_v_charge_job(config jsonb, request jsonb, INOUT reply text)
LANGUAGE plpgsql AS $$
BEGIN
    :READ_COMMITTED
    SET LOCAL synchronous_commit TO off;
    PERFORM vtrr_v_lock_and_charge(config, request);
    reply := 'null';
END $$;
