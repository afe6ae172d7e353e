-- Insert all of a request's jobs or none. This repeats enqueue.py.

-- Return whether a job has ended with one of the request's "ids" or "msg_ids".
CREATE FUNCTION vtrr_v_has_ended(name text, request jsonb) RETURNS boolean LANGUAGE plpgsql AS $$
BEGIN
    RETURN EXISTS (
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

-- Insert the jobs. Return false if one conflicts with an existing job.
CREATE FUNCTION vtrr_v_insert(config jsonb, request jsonb) RETURNS boolean
LANGUAGE plpgsql :SETTINGS SET lock_timeout TO :SLOW_LOCK_TIMEOUT AS $$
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
        job ->> 6, job ->> 7, (job -> 8)::int, CASE WHEN due > at THEN :SCHEDULED ELSE :READY END,
        GREATEST(due, at), at, 0, 0
    FROM jsonb_array_elements(request -> 'jobs') WITH ORDINALITY listed (job, number),
        LATERAL (SELECT now + number - 1 AS at) created,
        LATERAL (SELECT COALESCE((job ->> 10)::bigint, at + (job -> 9)::bigint) AS due) scheduled
    ON CONFLICT (queue, msg_id) DO NOTHING;
    GET DIAGNOSTICS inserted = ROW_COUNT;
    IF inserted < jsonb_array_length(request -> 'jobs') THEN
        RETURN false;
    END IF;
    IF request -> 'locks' <> '[]' THEN
        PERFORM vtrr_v_insert_requests(name, request -> 'locks', now);
    END IF;
    IF request -> 'ids' = '[]' AND request -> 'msg_ids' = '[]' THEN
        RETURN true;
    END IF;
    RETURN NOT vtrr_v_has_ended(name, request);
END $$;

-- Return the partitions to refresh. See Partitions.changed_by_jobs().
CREATE FUNCTION vtrr_v_changed_by_jobs(name text, precedences jsonb, shares jsonb)
RETURNS text[] LANGUAGE plpgsql :SETTINGS AS $$
BEGIN
    RETURN ARRAY(
        SELECT key FROM jsonb_each_text(precedences) new (key, lowest) LEFT JOIN LATERAL (
            SELECT * FROM vtrr_django_partition
            WHERE queue = name AND partition_key BETWEEN key AND key ORDER BY partition_key
        ) p ON true
        WHERE (shares -> key)::float8 <> COALESCE(p.declared_share, 1) OR (
            lowest IS NULL OR p.at_limit OR p.paused
            OR (p.eligible AND p.head_precedence <= lowest::int)
        ) IS NOT TRUE
    );
EXCEPTION WHEN query_canceled OR OTHERS THEN  -- See vtrr_v_recheck().
    RETURN ARRAY(SELECT jsonb_object_keys(precedences));
END $$;

-- Reply with the "changed" partitions, which need a refresh, or with null after a conflict.
-- The request's "grant" has made "count" jobs ready, and left the "unsettled" locks.
CREATE PROCEDURE vtrr_v_enqueue(config jsonb, request jsonb, INOUT reply text)
LANGUAGE plpgsql AS $$
DECLARE
    keys text[] := '{}';
    unsettled jsonb;
BEGIN
    :READ_COMMITTED
    IF NOT vtrr_v_insert(config, request) THEN
        ROLLBACK;
        reply := 'null';
        RETURN;
    END IF;
    COMMIT AND CHAIN;

    IF request -> 'grant' <> 'null' THEN
        SET LOCAL synchronous_commit TO off;  -- If this commit is lost, maintenance repeats it.
        BEGIN
            SELECT * INTO keys, unsettled FROM vtrr_v_grant_each(config, request -> 'grant', true);
        EXCEPTION WHEN query_canceled OR OTHERS THEN  -- See vtrr_v_recheck().
            keys := '{}';
            unsettled := request -> 'grant' -> 'digests';
        END;
        COMMIT AND CHAIN;
    END IF;

    -- The timeout may have ended the first commit's wait for a standby, which is only a warning.
    IF 2 * (clock_timestamp() - statement_timestamp())
        > NULLIF(current_setting('statement_timeout')::interval, '0') AND vtrr_v_can_wait()
    THEN
        PERFORM vtrr_v_wait_at_end();
    END IF;
    reply := json_build_object(
        'count', cardinality(keys), 'unsettled', unsettled, 'changed',
        vtrr_v_changed_by_jobs(config ->> 'queue', request -> 'precedences', request -> 'shares')
    );
END $$;
