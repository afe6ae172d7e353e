-- Finish jobs and lease the next ones. See calls.py and exchange.py for the request and the reply.

CREATE FUNCTION vtrr_v_has_eligible(name text) RETURNS boolean LANGUAGE plpgsql :SETTINGS AS $$
BEGIN
    PERFORM FROM vtrr_django_partition WHERE queue = name AND eligible
    ORDER BY virtual_time LIMIT 1;
    RETURN FOUND;
EXCEPTION WHEN query_canceled OR OTHERS THEN  -- See vtrr_v_recheck().
    RETURN false;
END $$;

-- Return the "result" of vtrr_v_lease() if it could lease nothing, or else NULL. This locks no row,
-- because a lock is a write.
CREATE FUNCTION vtrr_v_empty_result(config jsonb, arrivals jsonb)
RETURNS jsonb LANGUAGE plpgsql :SETTINGS AS $$
DECLARE
    name text := config ->> 'queue';
BEGIN
    IF arrivals -> 'jobs' = '{}' AND arrivals -> 'outdated' = '[]' THEN
        PERFORM FROM vtrr_django_partition WHERE queue = name AND eligible
        ORDER BY virtual_time LIMIT 1;
        IF NOT FOUND THEN
            RETURN '{}';
        END IF;
    END IF;
    IF config ? 'queue_limit' AND vtrr_v_queue_room(config) = 0 THEN
        RETURN '{"at_limit": true}';
    END IF;
    RETURN NULL;
END $$;

-- Return whether the role can call vtrr_v_wait_at_end().
CREATE FUNCTION vtrr_v_can_wait() RETURNS boolean LANGUAGE sql AS $$
    SELECT has_sequence_privilege(to_regclass('vtrr_v_commits'), 'UPDATE')
$$;

-- Make the commit that ends the CALL wait for the disk and the standbys. That covers all earlier
-- commits, and statement_timeout cannot cut it short. A commit only waits if its transaction has
-- written something. A sequence needs no row lock for that, and logical decoding omits it.
CREATE FUNCTION vtrr_v_wait_at_end() RETURNS bigint LANGUAGE sql AS $$
    SELECT setval('vtrr_v_commits', 1)
$$;

CREATE PROCEDURE vtrr_v_finish_and_lease(config jsonb, request jsonb, INOUT reply text)
LANGUAGE plpgsql AS $$
DECLARE
    n int := (request -> 'n')::int;
    arrivals jsonb := request -> 'arrivals';
    leases boolean;
    finished record;
    leased record;
    jobs json;
    result jsonb;
    unsure text[];
    entries bigint;
    positions json;
    freed jsonb;
    granted jsonb := '{}';
    acquired jsonb;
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
    IF leases AND request -> 'outcomes' = '[]' AND (config -> 'locks_queue')::boolean THEN
        result := vtrr_v_empty_result(config, arrivals);
        leases := result IS NULL;
    END IF;
    finished := vtrr_v_finish(config, request -> 'outcomes', leases);
    unsure := finished.freed;
    IF request ? 'with_locks' THEN
        SELECT * INTO freed, granted FROM vtrr_v_pass_locks(config, request, finished.done);
    END IF;
    IF leases THEN
        IF granted <> '{}' THEN
            arrivals := arrivals || jsonb_build_object(
                'jobs', arrivals -> 'jobs' || granted,
                'outdated', arrivals -> 'outdated' || jsonb_path_query_array(granted, '$.*')
            );
        END IF;
        IF (config -> 'measured')::boolean THEN  -- vtrr_v_charge() has just counted their slots.
            config := config || jsonb_build_object('counted', finished.freed);
        END IF;
        leased := vtrr_v_lease(config, request, arrivals, NOT finished.locks_partitions);
        jobs := leased.jobs;
        result := leased.result;
        IF strpos(jobs::text, 'lock_limit') > 0 THEN
            acquired := vtrr_v_acquire_locks(config, jobs::jsonb, request ->> 'prefix');
        END IF;
        unsure := leased.changed
            || ARRAY(SELECT unnest(unsure) EXCEPT SELECT unnest(leased.still_active));
        IF jobs IS NOT NULL AND vtrr_v_entries_skipped() - entries > :MANY_ENTRIES THEN
            positions := vtrr_v_new_positions(config, request ? 'arrivals');
        END IF;
    END IF;

    -- A commit would keep its locks while it waits. Even a rejected outcome needs the wait, because
    -- a call whose reply was lost may have saved it, and may still be waiting. Others see the changes
    -- during the wait. That is safe, because starting a job needs a durable commit of its own.
    IF (request -> 'outcomes' <> '[]' OR pg_current_xact_id_if_assigned() IS NOT NULL)
        AND vtrr_v_can_wait()
    THEN
        SET LOCAL synchronous_commit TO off;
        COMMIT AND CHAIN;
        PERFORM vtrr_v_wait_at_end();
    ELSE
        COMMIT AND CHAIN;
    END IF;

    -- Concurrent transactions could not see these changes, so check what they did meanwhile.
    unsure := unsure || finished.changed;
    reply := json_build_object(
        'done', finished.done, 'batches', finished.batches, 'wakes', finished.wakes,
        'unknown_plans', finished.unknown_plans, 'arrivals', arrivals - 'jobs',
        'jobs', jobs, 'leased', result, 'positions', positions,
        'granted', granted, 'acquired', acquired,
        'settled', CASE WHEN freed <> '{}' THEN vtrr_v_recheck_locks(freed) END,
        'outdated', CASE WHEN unsure <> '{}' THEN vtrr_v_recheck(config, unsure) END,
        'has_eligible', jobs IS NOT NULL OR vtrr_v_has_eligible(config ->> 'queue')
    );
END $$;
