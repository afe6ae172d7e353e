-- Keep the fair order among leases that run at the same time. See overlap.py and front.py.

-- Return the horizon's virtual time, given the row of the first waiting partition.
CREATE FUNCTION vtrr_v_horizon(first anyelement, prefetch int) RETURNS float8 LANGUAGE plpgsql AS $$
DECLARE
    share float8 := COALESCE(first.share, first.declared_share);
    jobs float8 := :HORIZON_TURNS
        * GREATEST(LEAST(share, :MAX_OWED_JOBS), 1, :PREFETCH_FACTOR * (prefetch - 1));
BEGIN
    RETURN first.virtual_time + jobs / share * COALESCE((
        SELECT weight FROM vtrr_django_job
        WHERE queue = first.queue AND id BETWEEN first.head_id AND first.head_id ORDER BY id
    ), 1);
END $$;

-- Lock a partition within the horizon, or wait for one if "may_wait".
--
-- "lowest" is the first partition's virtual time, or NULL if the worker must call again. "stalled"
-- has the key and tag of a new stall. "is_stuck" means that the queue's time may pass the first.
CREATE FUNCTION vtrr_v_await_turn(
    name text, request jsonb, may_wait boolean,
    OUT lowest float8, OUT stalled jsonb, OUT is_stuck boolean
) LANGUAGE plpgsql AS $$
DECLARE
    stall jsonb := request -> 'stall';
    first vtrr_django_partition;
    previous vtrr_django_partition;
    horizon float8;
    unchanged int := 0;
BEGIN
    FOR poll IN 0..:MAX_POLLS LOOP
        SELECT * INTO first FROM vtrr_django_partition WHERE queue = name AND eligible
        ORDER BY virtual_time, head_id LIMIT 1;
        EXIT WHEN NOT FOUND;
        horizon := vtrr_v_horizon(first, (request -> 'prefetch')::int);
        PERFORM FROM vtrr_django_partition
        WHERE queue = name AND eligible AND virtual_time BETWEEN first.virtual_time AND horizon
        ORDER BY virtual_time, head_id LIMIT 1 FOR NO KEY UPDATE SKIP LOCKED;
        EXIT WHEN FOUND;
        IF NOT may_wait THEN
            RETURN;
        END IF;

        PERFORM FROM vtrr_django_partition
        WHERE queue = name AND eligible AND virtual_time > horizon ORDER BY virtual_time LIMIT 1;
        IF NOT FOUND THEN  -- There is nothing else to lease, and this is cheaper than polling.
            PERFORM FROM vtrr_django_partition WHERE id = first.id FOR NO KEY UPDATE;
            may_wait := false;  -- Waiting again with this lock could deadlock.
            CONTINUE;
        END IF;

        IF first.partition_key = stall ->> 'key' AND (
            first.virtual_time = (stall -> 'tag')::float8 OR (stall -> 'is_recurring')::boolean
        ) THEN
            is_stuck := stall -> 'is_stuck';
            EXIT;
        END IF;
        unchanged := CASE
            WHEN (first.id, first.virtual_time) = (previous.id, previous.virtual_time)
            THEN unchanged + 1 ELSE 0
        END;
        IF unchanged = :STALLED_POLLS THEN
            stalled := jsonb_build_array(first.partition_key, first.virtual_time);
            EXIT;
        END IF;
        previous := first;
        PERFORM pg_sleep(LEAST(:FIRST_PAUSE * 2 ^ poll, :MAX_PAUSE));
    END LOOP;
    lowest := first.virtual_time;
END $$;
