-- Insert all of the request's jobs or none. This repeats Enqueuer._insert_new().

-- Return whether all were inserted, and none has ended since the caller looked it up.
CREATE FUNCTION vtrr_v_try_insert(config jsonb, request jsonb)
RETURNS boolean LANGUAGE plpgsql :SETTINGS SET lock_timeout TO :SLOW_LOCK_TIMEOUT AS $$
DECLARE
    name text := config ->> 'queue';
    now bigint := (config -> 'started')::bigint;
    inserted int;
BEGIN
    INSERT INTO vtrr_django_job (
        id, queue, partition_key, task_name, payload, weight, precedence, msg_id, parent_id,
        delivery_count, state, scheduled_at, created_at, timeouts, charged
    )
    SELECT job ->> 0, name, job ->> 1, job ->> 2, job ->> 3, (job -> 4)::int, (job -> 5)::int,
        job ->> 6, job ->> 7, (job -> 8)::int,
        CASE WHEN due > now THEN :SCHEDULED ELSE :READY END, GREATEST(due, now), now, 0, 0
    FROM jsonb_array_elements(request -> 'jobs') job,
        LATERAL (SELECT COALESCE((job ->> 10)::bigint, now + (job -> 9)::bigint) AS due) times
    ON CONFLICT DO NOTHING;
    GET DIAGNOSTICS inserted = ROW_COUNT;
    RETURN inserted = jsonb_array_length(request -> 'jobs') AND NOT EXISTS (
        SELECT FROM jsonb_array_elements_text(request -> 'ids') wanted, LATERAL (
            (SELECT FROM vtrr_django_completedjob
                WHERE queue = name AND id BETWEEN wanted AND wanted ORDER BY id)
            UNION ALL
            (SELECT FROM vtrr_django_failedjob
                WHERE queue = name AND id BETWEEN wanted AND wanted ORDER BY id)
        ) ended
        UNION ALL
        SELECT FROM jsonb_array_elements_text(request -> 'msg_ids') wanted, LATERAL (
            (SELECT FROM vtrr_django_completedjob
                WHERE queue = name AND msg_id BETWEEN wanted AND wanted ORDER BY msg_id)
            UNION ALL
            (SELECT FROM vtrr_django_failedjob
                WHERE queue = name AND msg_id BETWEEN wanted AND wanted ORDER BY msg_id)
        ) ended
    );
END $$;

CREATE PROCEDURE vtrr_v_insert_new(config jsonb, request jsonb, INOUT reply text)
LANGUAGE plpgsql AS $$
BEGIN
    :READ_COMMITTED
    reply := vtrr_v_try_insert(config, request);
    IF reply::boolean THEN
        COMMIT;
    ELSE
        ROLLBACK;
    END IF;
END $$;
