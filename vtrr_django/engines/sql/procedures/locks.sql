-- Request, grant, acquire and free locks. This repeats the usual cases of the "locks" package.
--
-- Anything else is left to that package, such as a locked row or a job in another queue. A lock
-- that needs it is "unsettled". "granted" maps the primary keys of jobs that got their locks to
-- their partition keys.

-- Each request has the fields of NewRequest, and no permit yet.
CREATE FUNCTION vtrr_v_insert_requests(name text, requests jsonb, now bigint)
RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    INSERT INTO vtrr_django_lockrequest (
        id, partition_key, digest, lock_limit, ordered, priority, stage, due_at,
        queue, store, token, changed_at
    )
    SELECT one ->> 0, one ->> 1, one ->> 2, (one -> 3)::int, (one -> 4)::boolean, (one -> 5)::int,
        (one -> 6)::int, COALESCE((one ->> 8)::bigint, now + (one -> 9)::bigint),
        name, :DATABASE_STORE, '', now
    FROM jsonb_array_elements(requests) one;
END $$;

-- Lock a job's request if that is its only one, and holds the lock. Otherwise, return NULLs.
CREATE FUNCTION vtrr_v_lock_holder(
    name text, job_id text, OUT address tid, OUT digest text, OUT token text, OUT ordered boolean
) LANGUAGE plpgsql AS $$
BEGIN
    SELECT ctid, r.digest, r.token, r.ordered INTO address, digest, token, ordered
    FROM vtrr_django_lockrequest r
    WHERE queue = name AND id BETWEEN job_id AND job_id AND stage + 0 = :HOLDING
        AND store = :DATABASE_STORE AND (
            SELECT seq FROM vtrr_django_lockrequest
            WHERE queue = name AND id BETWEEN job_id AND job_id ORDER BY id LIMIT 1 OFFSET 1
        ) IS NULL
    ORDER BY id FOR UPDATE SKIP LOCKED;
END $$;

-- Return the time of the first ready job that is later than "after".
CREATE FUNCTION vtrr_v_time_after(name text, key text, wanted smallint, after bigint)
RETURNS bigint LANGUAGE plpgsql AS $$
BEGIN
    RETURN (
        SELECT scheduled_at FROM vtrr_django_job
        WHERE queue = name AND state = :READY AND partition_key = key
            AND precedence BETWEEN wanted AND wanted AND scheduled_at > after
        ORDER BY precedence, scheduled_at, seq LIMIT 1
    );
END $$;

-- Give a waiting request a permit, and make its job ready with at least the priority "lent".
-- Return NULL if that is not possible. See Place for "was_free".
CREATE FUNCTION vtrr_v_grant_request(
    config jsonb, request_seq bigint, new_permit text, lent int, was_free boolean, marks boolean
) RETURNS jsonb LANGUAGE plpgsql AS $$
DECLARE
    name text := config ->> 'queue';
    now bigint := vtrr_v_now(config);
    request record;
    job record;
    at bigint;
BEGIN
    SELECT ctid AS address, stage, queue, store, id, ordered INTO request
    FROM vtrr_django_lockrequest
    WHERE seq BETWEEN request_seq AND request_seq ORDER BY seq FOR UPDATE SKIP LOCKED;
    IF (request.stage = :WAITING AND request.queue = name AND request.store = :DATABASE_STORE)
        IS NOT TRUE
    THEN
        RETURN NULL;
    END IF;
    SELECT ctid AS address, seq, partition_key::text AS key, precedence, created_at INTO job
    FROM vtrr_django_job
    WHERE queue = name AND id BETWEEN request.id AND request.id AND state + 0 = :SCHEDULED
    ORDER BY id FOR NO KEY UPDATE SKIP LOCKED;
    IF NOT FOUND THEN
        RETURN NULL;
    ELSIF was_free THEN
        at := job.created_at;
    ELSIF request.ordered THEN
        at := GREATEST(vtrr_v_time_after(name, job.key, job.precedence, 0), job.created_at);
        at := vtrr_v_time_after(name, job.key, job.precedence, at);
    END IF;
    UPDATE vtrr_django_lockrequest
    SET stage = :HOLDING, permit = new_permit, changed_at = now, priority = GREATEST(priority, lent)
    WHERE ctid = request.address;
    UPDATE vtrr_django_job
    SET state = :READY, scheduled_at = COALESCE(at, now), precedence = LEAST(precedence, -lent),
        lease_expires_at = CASE WHEN marks THEN :NOT_ACTIVATED END
    WHERE ctid = job.address;
    RETURN jsonb_build_object(job.seq, job.key);
END $$;

-- Find the requests whose turn it is, as next_holders() does. If others must go on waiting, the
-- lock "is_full", and "lent" is the result of top_priorities().
CREATE FUNCTION vtrr_v_plan_lock(
    wanted text, OUT seqs bigint[], OUT ids text[], OUT taken text[], OUT is_full boolean,
    OUT lent int, OUT is_unsettled boolean
) LANGUAGE plpgsql AS $$
DECLARE
    room int;
    lowest_priority int;
    request record;
BEGIN
    seqs := '{}';
    taken := '{}';
    is_full := false;
    is_unsettled := false;
    FOR request IN
        SELECT seq, id::text, stage, permit::text, lock_limit, priority FROM vtrr_django_lockrequest
        WHERE digest = wanted AND stage <= :WAITING ORDER BY stage, due_at, seq
    LOOP
        IF request.stage = :WAITING THEN
            is_full := cardinality(taken) + cardinality(seqs) >= LEAST(room, request.lock_limit);
            EXIT WHEN is_full;
            seqs := seqs || request.seq;
            ids := ids || request.id;
        ELSE
            taken := taken || request.permit;
            lowest_priority := LEAST(lowest_priority, COALESCE(request.priority, :MIN_PRIORITY));
            is_unsettled := is_unsettled OR request.stage = :GRANTED;
        END IF;
        room := LEAST(room, request.lock_limit);
    END LOOP;
    IF is_full AND room > 1 THEN
        SELECT max(priority) INTO lent FROM (
            SELECT priority FROM vtrr_django_lockrequest WHERE digest = wanted AND stage = :WAITING
            ORDER BY due_at, seq LIMIT :NEAREST_LENDERS OFFSET cardinality(seqs)
        ) nearest;
    ELSIF is_full THEN
        SELECT priority INTO lent FROM vtrr_django_lockrequest
        WHERE digest = wanted AND stage = :WAITING AND priority IS NOT NULL AND seq <> ALL(seqs)
        ORDER BY priority DESC LIMIT 1;
    END IF;
    is_unsettled := is_unsettled OR (lowest_priority < lent) IS TRUE;
END $$;

-- Grant a lock to at most "most" jobs. "new" is that of Granter.grant(), as an object's keys.
-- With "marks", the next lease activates their partition.
CREATE FUNCTION vtrr_v_grant_lock(
    config jsonb, wanted text, new jsonb, most int, marks boolean,
    OUT granted jsonb, OUT is_unsettled boolean
) LANGUAGE plpgsql AS $$
DECLARE
    plan record := vtrr_v_plan_lock(wanted);
    number int := 0;
    job jsonb;
BEGIN
    granted := '{}';
    is_unsettled := plan.is_unsettled;
    FOR turn IN 1..LEAST(cardinality(plan.seqs), most) LOOP
        WHILE wanted || '/' || number = ANY(plan.taken) LOOP
            number := number + 1;
        END LOOP;
        job := vtrr_v_grant_request(
            config, plan.seqs[turn], wanted || '/' || number, plan.lent,
            new <> 'null' AND (new ? plan.ids[turn] OR NOT plan.is_full), marks
        );
        IF job IS NULL THEN
            is_unsettled := true;
            RETURN;
        END IF;
        granted := granted || job;
        number := number + 1;
    END LOOP;
END $$;

-- Grant the request's "digests". "keys" has the partition of each job that became ready.
CREATE FUNCTION vtrr_v_grant_each(
    config jsonb, request jsonb, marks boolean, OUT keys text[], OUT unsettled jsonb
) LANGUAGE plpgsql :SETTINGS AS $$
DECLARE
    new jsonb := request -> 'new';
    wanted text;
    result record;
BEGIN
    keys := '{}';
    unsettled := '[]';
    FOR wanted IN SELECT jsonb_array_elements_text(request -> 'digests') LOOP
        result := vtrr_v_grant_lock(config, wanted, new, NULL, marks);
        keys := keys || ARRAY(SELECT value FROM jsonb_each_text(result.granted));
        IF result.is_unsettled THEN
            unsettled := unsettled || to_jsonb(wanted);
        END IF;
    END LOOP;
EXCEPTION WHEN unique_violation THEN  -- Another transaction has taken the same permit.
    keys := '{}';
    unsettled := request -> 'digests';
END $$;

CREATE PROCEDURE vtrr_v_grant_locks(config jsonb, request jsonb, INOUT reply text)
LANGUAGE plpgsql AS $$
DECLARE
    marks boolean := jsonb_array_length(request -> 'digests') = 1;
    result record;
    notifies boolean;
BEGIN
    :READ_COMMITTED
    SET LOCAL synchronous_commit TO off;  -- If this commit is lost, maintenance repeats it.
    result := vtrr_v_grant_each(config, request, marks);
    COMMIT AND CHAIN;

    notifies := marks AND result.keys <> '{}' AND (request -> 'notify')::boolean
        AND ((request -> 'has_reserve')::boolean OR NOT vtrr_v_has_eligible(config ->> 'queue'));
    IF notifies THEN
        PERFORM pg_notify(:CHANNEL, config ->> 'queue');
    END IF;
    reply := json_build_object(
        'count', cardinality(result.keys), 'unsettled', result.unsettled, 'notified', notifies,
        'outdated', CASE WHEN NOT marks THEN result.keys END
    );
END $$;

-- Record the leases of the jobs that hold their locks, and return the digests by lease token.
CREATE FUNCTION vtrr_v_acquire_locks(config jsonb, jobs jsonb, prefix text)
RETURNS jsonb LANGUAGE plpgsql :SETTINGS AS $$
DECLARE
    acquired jsonb := '{}';
    job record;
    request record;
BEGIN
    FOR job IN  -- See ReadyJob.
        SELECT prefix || (one ->> 2) AS token, one ->> 3 AS id FROM jsonb_array_elements(jobs) one
    LOOP
        request := vtrr_v_lock_holder(config ->> 'queue', job.id);
        CONTINUE WHEN request.address IS NULL;
        UPDATE vtrr_django_lockrequest SET token = job.token WHERE ctid = request.address AND (
            SELECT count(*) <= min(lock_limit) FROM (  -- See _is_within_limits().
                SELECT lock_limit FROM vtrr_django_lockrequest
                WHERE digest = request.digest AND stage <= :GRANTED ORDER BY stage, due_at, seq
            ) holders
        );
        CONTINUE WHEN NOT FOUND;
        acquired := acquired || jsonb_build_object(job.token, request.digest);
    END LOOP;
    RETURN acquired;
END $$;

-- Apply the outcomes that are "done" to their jobs' requests. "freed" has their digests by lease
-- token. Each lets one job start at most, because under Celery, each sends one trigger.
CREATE FUNCTION vtrr_v_pass_locks(
    config jsonb, request jsonb, done int[], OUT freed jsonb, OUT granted jsonb
) LANGUAGE plpgsql :SETTINGS AS $$
DECLARE
    with_locks int[] := (request ->> 'with_locks')::int[];
    outcome jsonb;
    holder record;
BEGIN
    freed := '{}';
    granted := '{}';
    FOR outcome IN
        SELECT one FROM jsonb_array_elements(request -> 'outcomes') one
        WHERE (one -> 'index')::int = ANY(done) AND (one -> 'index')::int = ANY(with_locks)
    LOOP
        holder := vtrr_v_lock_holder(config ->> 'queue', outcome ->> 'id');
        CONTINUE WHEN holder.token IS DISTINCT FROM outcome ->> 'token';
        freed := freed || jsonb_build_object(holder.token, holder.digest);
        CONTINUE WHEN holder.ordered AND outcome ->> 'kind' NOT IN ('ack', 'fail');
        DELETE FROM vtrr_django_lockrequest WHERE ctid = holder.address;
        granted := granted || (vtrr_v_grant_lock(config, holder.digest, 'null', 1, true)).granted;
    END LOOP;
EXCEPTION WHEN unique_violation OR lock_not_available THEN
    freed := '{}';
    granted := '{}';
END $$;

-- After the commit, return a list for each of those tokens, with its lock if that is unsettled.
-- A concurrent enqueue could not see that the lock was freed.
CREATE FUNCTION vtrr_v_recheck_locks(freed jsonb)
RETURNS jsonb LANGUAGE plpgsql :SETTINGS AS $$
BEGIN
    RETURN (
        SELECT jsonb_object_agg(
            key, CASE WHEN is_unsettled OR seqs <> '{}' THEN ARRAY[value] ELSE '{}' END
        )
        FROM jsonb_each_text(freed), vtrr_v_plan_lock(value)
    );
EXCEPTION WHEN query_canceled OR OTHERS THEN  -- See vtrr_v_recheck().
    RETURN (SELECT jsonb_object_agg(key, ARRAY[value]) FROM jsonb_each_text(freed));
END $$;
