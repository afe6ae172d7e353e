-- Finish jobs and lease the next ones. See calls.py and exchange.py for the request and the reply.

CREATE FUNCTION vtrr_v_has_eligible(name text) RETURNS boolean LANGUAGE plpgsql :SETTINGS AS $$
BEGIN
    PERFORM FROM vtrr_django_partition WHERE queue = name AND eligible
    ORDER BY virtual_time LIMIT 1;
    RETURN FOUND;
EXCEPTION WHEN query_canceled OR OTHERS THEN  -- See vtrr_v_recheck().
    RETURN false;
END $$;

CREATE PROCEDURE vtrr_v_finish_and_lease(config jsonb, request jsonb, INOUT reply text)
LANGUAGE plpgsql AS $$
DECLARE
    n int := (request -> 'n')::int;
    arrivals jsonb := request -> 'arrivals';
    leases boolean;
    finished record;
    leased record;
    jobs json;
    result json;
    unsure text[];
    entries bigint;
    positions json;
BEGIN
    :READ_COMMITTED
    IF request ? 'positions' THEN
        config := config || jsonb_build_object('positions', request -> 'positions');
    ELSE
        entries := vtrr_v_entries_skipped();
    END IF;
    IF arrivals IS NULL THEN
        arrivals := vtrr_v_arrivals(config, n);
        IF arrivals IS NULL THEN
            reply := 'null';
            RETURN;
        END IF;
    END IF;
    leases := n > 0 AND arrivals -> 'paused' IS DISTINCT FROM 'true';
    finished := vtrr_v_finish(config, request -> 'outcomes', leases);
    unsure := finished.freed;
    IF leases THEN
        leased := vtrr_v_lease(config, request, arrivals, NOT finished.locks_partitions);
        jobs := leased.jobs;
        result := json_build_object(
            'busy', leased.busy, 'kept_reserve', leased.kept_reserve, 'waits', leased.waits,
            'deactivated', leased.deactivated, 'unknown_plans', leased.unknown_plans
        );
        unsure := leased.activated || leased.deactivated
            || ARRAY(SELECT unnest(unsure) EXCEPT SELECT unnest(leased.still_active));
        IF jobs IS NOT NULL AND vtrr_v_entries_skipped() - entries > :MANY_ENTRIES THEN
            positions := vtrr_v_new_positions(config, request ? 'arrivals');
        END IF;
    END IF;
    COMMIT AND CHAIN;

    -- Concurrent transactions could not see these changes, so check what they did meanwhile.
    unsure := unsure || finished.changed;
    reply := json_build_object(
        'done', finished.done, 'batches', finished.batches, 'wakes', finished.wakes,
        'unknown_plans', finished.unknown_plans, 'arrivals', arrivals - 'jobs',
        'jobs', jobs, 'leased', result, 'positions', positions,
        'outdated', CASE WHEN unsure <> '{}' THEN vtrr_v_recheck(config, unsure) END,
        'has_eligible', jobs IS NOT NULL OR vtrr_v_has_eligible(config ->> 'queue')
    );
END $$;
