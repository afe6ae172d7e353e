-- Skip the index entries that an old snapshot keeps alive. See positions.py.
--
-- A lease's config may have "positions". An earlier lease has seen the jobs that were enqueued or
-- due before "since". The backlogs of "keys" were read from the start after "read_at".

CREATE FUNCTION vtrr_v_position(config jsonb, name text) RETURNS bigint LANGUAGE sql AS $$
    SELECT COALESCE((config -> 'positions' ->> name)::bigint, 0)
$$;

CREATE FUNCTION vtrr_v_skipped_in(index regclass) RETURNS bigint LANGUAGE sql AS $$
    SELECT pg_stat_get_xact_tuples_returned(index) - pg_stat_get_xact_tuples_fetched(index)
$$;

-- Count the entries that this session has read without fetching a live row. The counter only grows
-- within a transaction.
CREATE FUNCTION vtrr_v_entries_skipped() RETURNS bigint LANGUAGE sql AS $$
    SELECT vtrr_v_skipped_in(to_regclass('vtrr_job_line'))
        + vtrr_v_skipped_in(to_regclass('vtrr_job_lease'))
        + vtrr_v_skipped_in(to_regclass('vtrr_job_due'))
$$;

-- If the worker had to prepare the lease, it may have left some new, due or expired jobs.
CREATE FUNCTION vtrr_v_new_positions(config jsonb, prepared boolean)
RETURNS json LANGUAGE plpgsql AS $$
DECLARE
    started bigint := (config -> 'started')::bigint;
BEGIN
    RETURN json_build_object(
        'since', CASE WHEN prepared THEN 0 ELSE started - :MARGIN END,
        'read_at', started - :MARGIN
    );
END $$;

-- Return the first marked jobs. All marks are equal in their own index, so it has no position.
CREATE FUNCTION vtrr_v_marked(config jsonb)
RETURNS TABLE (seq bigint, key text, precedence smallint) LANGUAGE plpgsql ROWS 10 AS $$
DECLARE
    name text := config ->> 'queue';
    since bigint := vtrr_v_position(config, 'since');
BEGIN
    IF since = 0 THEN
        RETURN QUERY SELECT j.seq, partition_key::text, j.precedence FROM vtrr_django_job j
        WHERE queue = name AND lease_expires_at <= :NOT_ACTIVATED
        ORDER BY lease_expires_at LIMIT :MAX_ARRIVALS;
    ELSE
        RETURN QUERY SELECT j.seq, partition_key::text, j.precedence FROM vtrr_django_job j
        WHERE queue = name AND state = :READY AND scheduled_at >= since
            AND lease_expires_at + 0 = :NOT_ACTIVATED
        ORDER BY scheduled_at LIMIT :MAX_ARRIVALS;
    END IF;
END $$;

-- Return a position before a partition's saved head, or NULLs if that job is no longer ready.
CREATE FUNCTION vtrr_v_before_head(
    config jsonb, head_id text, OUT precedence smallint, OUT at bigint, OUT seq bigint
) LANGUAGE plpgsql AS $$
DECLARE
    name text := config ->> 'queue';
BEGIN
    SELECT j.precedence, LEAST(scheduled_at, vtrr_v_position(config, 'read_at')), j.seq - 1
    INTO precedence, at, seq FROM vtrr_django_job j
    WHERE queue = name AND id BETWEEN head_id AND head_id AND state + 0 = :READY ORDER BY id;
END $$;
