-- Charge for run time (COST="runtime"). This repeats cost.py and QueueLock.

-- Charge locked partitions for their jobs' run time. The arrays have an element for each job.
CREATE FUNCTION vtrr_v_charge(config jsonb, keys text[], runtimes float8[], charged float8[])
RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    name text := config ->> 'queue';
    current_tag float8 := vtrr_v_virtual_time(name);
    waiting text[];
    tenant vtrr_django_partition;
    tenants vtrr_django_partition[] := '{}';
    known text[] := '{}';  -- Their keys.
    own int;
    is_alone boolean;
    seconds float8;
    own_share float8;
    unlimited float8;  -- The virtual time if a lead had no limit.
    next_tag float8;
BEGIN
    waiting := ARRAY(
        SELECT partition_key FROM vtrr_django_partition WHERE queue = name AND eligible
        ORDER BY virtual_time, head_id LIMIT 2
    );
    IF cardinality(waiting) < 2 THEN  -- A partition with a new job may be waiting too.
        waiting := waiting
            || vtrr_v_outdated(config, ARRAY(SELECT DISTINCT key FROM vtrr_v_marked(config)), 3);
    END IF;
    FOR i IN 1..cardinality(keys) LOOP
        is_alone := keys[i] = ALL(waiting);
        CONTINUE WHEN charged[i] = :UNCONTESTED AND NOT is_alone;
        own := array_position(known, keys[i]);
        tenant := tenants[own];
        IF own IS NULL THEN
            SELECT * INTO tenant FROM vtrr_django_partition
            WHERE queue = name AND partition_key BETWEEN keys[i] AND keys[i]
            ORDER BY partition_key DESC LIMIT 1;
            CONTINUE WHEN NOT FOUND;
            known := known || keys[i];
            own := cardinality(known);
        END IF;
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
    PERFORM vtrr_v_save(tenants);
END $$;

CREATE FUNCTION vtrr_v_lock_and_charge(config jsonb, job jsonb)
RETURNS void LANGUAGE plpgsql :SETTINGS AS $$
DECLARE
    name text := config ->> 'queue';
    keys text[] := ARRAY[job ->> 'key'];
BEGIN
    PERFORM FROM vtrr_django_queuestate WHERE queue = name FOR NO KEY UPDATE;
    PERFORM vtrr_v_lock_partitions(name, keys);
    PERFORM vtrr_v_charge(
        config, keys, ARRAY[(job -> 'runtime')::float8], ARRAY[(job -> 'charged')::float8]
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
