-- Save outcomes. This repeats finish.py, and the writes of history.py and members.py.

CREATE FUNCTION vtrr_v_time(microseconds bigint) RETURNS timestamptz LANGUAGE sql AS $$
    SELECT timestamptz 'epoch' + microseconds * interval '1 microsecond'
$$;

-- Move locked jobs to the history. The three arrays have an element for each.
CREATE FUNCTION vtrr_v_archive(
    config jsonb, addresses tid[], outcomes jsonb[], runtimes float8[], now bigint
) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    WITH deleted AS (
        DELETE FROM vtrr_django_job WHERE ctid = ANY(addresses)
        RETURNING *, array_position(addresses, ctid) AS number
    ), ended AS (
        SELECT id, queue, partition_key, task_name, payload, weight, -precedence AS priority,
            COALESCE((outcomes[number] -> 'delivery_count')::int, delivery_count) AS delivery_count,
            timeouts, msg_id, parent_id, COALESCE(claimed_by, '') AS worker_id,
            vtrr_v_time(created_at) AS created_at, vtrr_v_time(scheduled_at) AS ready_at,
            vtrr_v_time(claimed_at) AS claimed_at, runtimes[number] AS runtime,
            vtrr_v_time(now) AS ended_at, attempts, outcomes[number] AS outcome
        FROM deleted ORDER BY (outcomes[number] -> 'index')::int
    ), failed AS (
        INSERT INTO vtrr_django_failedjob (
            :HISTORY_COLUMNS, failed_at, attempts, reason, error_class, traceback
        )
        SELECT :HISTORY_COLUMNS, ended_at, attempts,
            outcome ->> 'reason', left(outcome ->> 'error_class', 255), outcome ->> 'traceback'
        FROM ended WHERE outcome ->> 'kind' = 'fail'
        ON CONFLICT (queue, id) DO NOTHING
    ), results AS (
        INSERT INTO vtrr_django_jobresult (:HISTORY_COLUMNS, completed_at, attempts, result)
        SELECT :HISTORY_COLUMNS, ended_at, attempts, outcome ->> 'result'
        FROM ended WHERE outcome ? 'result'
        ON CONFLICT (queue, id) DO UPDATE SET :REPLACE_RESULT
    )
    INSERT INTO vtrr_django_completedjob (:HISTORY_COLUMNS, completed_at)
    SELECT :HISTORY_COLUMNS, ended_at
    FROM ended WHERE outcome ->> 'kind' = 'ack' AND (config -> 'keeps_completed')::boolean
    ON CONFLICT (queue, id) DO NOTHING;
END $$;

-- Delete the history of a job's earlier run, for RERUN_FINISHED_IDS.
CREATE FUNCTION vtrr_v_drop_earlier_run(name text, job_id text) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    DELETE FROM vtrr_django_completedjob WHERE ctid = (
        SELECT ctid FROM vtrr_django_completedjob
        WHERE queue = name AND id BETWEEN job_id AND job_id ORDER BY id
    );
    DELETE FROM vtrr_django_jobresult WHERE ctid = (
        SELECT ctid FROM vtrr_django_jobresult
        WHERE queue = name AND id BETWEEN job_id AND job_id ORDER BY id
    );
    DELETE FROM vtrr_django_failedjob WHERE ctid = (
        SELECT ctid FROM vtrr_django_failedjob
        WHERE queue = name AND id BETWEEN job_id AND job_id ORDER BY id
    );
END $$;

-- Record the end of a batch's member or callback, and return the member's batches.
CREATE FUNCTION vtrr_v_end_member(name text, ended_id text, failed boolean, now bigint)
RETURNS text[] LANGUAGE plpgsql AS $$
DECLARE
    member record;
    batches text[];
BEGIN
    FOR member IN
        SELECT id, batch FROM vtrr_django_batchmember
        WHERE queue = name AND job_id BETWEEN ended_id AND ended_id ORDER BY job_id
    LOOP
        UPDATE vtrr_django_batchmember
        SET state = CASE WHEN failed THEN :MEMBER_FAILED ELSE :MEMBER_COMPLETED END
        WHERE id = member.id AND state + 0 IN (:MEMBER_PENDING, :MEMBER_FAILED);
        batches := batches || member.batch::text;
    END LOOP;
    IF batches IS NULL THEN
        UPDATE vtrr_django_batch SET finished_at = COALESCE(finished_at, now) WHERE ctid = (
            SELECT ctid FROM vtrr_django_batch WHERE id BETWEEN ended_id AND ended_id ORDER BY id
        );
    END IF;
    RETURN batches;
END $$;

-- Retry, snooze or release a locked job. Return whether it is ready.
CREATE FUNCTION vtrr_v_reschedule(address tid, outcome jsonb, now bigint)
RETURNS boolean LANGUAGE plpgsql AS $$
DECLARE
    delay bigint := (outcome -> 'delay')::bigint;  -- A released job has none, and keeps its place.
BEGIN
    UPDATE vtrr_django_job
    SET state = CASE WHEN delay > 0 THEN :SCHEDULED ELSE :READY END,
        scheduled_at = COALESCE(now + (outcome -> 'index')::int + delay, scheduled_at),
        delivery_count = COALESCE((outcome -> 'delivery_count')::int, delivery_count)
            + (outcome ->> 'kind' = 'retry')::int,
        attempts = CASE
            WHEN outcome ? 'attempt' AND COALESCE(length(attempts), 0) < :MAX_LOG_LENGTH
            THEN concat(
                attempts, claimed_at, E'\t', claimed_by, E'\t', outcome ->> 'attempt', E'\n'
            )
            ELSE attempts
        END,
        postponement = outcome ->> 'postponement',
        :CLEAR_LEASE
    WHERE ctid = address;
    RETURN COALESCE(delay, 0) = 0;
END $$;

-- Refund the rate tokens of jobs that never started. The arrays have an element for each job.
CREATE FUNCTION vtrr_v_refund_tokens(config jsonb, keys text[], claims bigint[], now bigint)
RETURNS text[] LANGUAGE plpgsql AS $$
DECLARE
    lease record;
    refunded text[];
BEGIN
    FOR lease IN
        SELECT * FROM (
            SELECT key, claimed_at, count(*) AS jobs FROM unnest(keys, claims) u (key, claimed_at)
            GROUP BY key, claimed_at
        ) leases, LATERAL (
            SELECT id, vtrr_v_rate(config, rate, declared_rate) AS rate FROM vtrr_django_partition
            WHERE queue = config ->> 'queue' AND partition_key BETWEEN key AND key
                AND empty_at IS NOT NULL
            ORDER BY partition_key
        ) p
    LOOP
        UPDATE vtrr_django_partition
        SET empty_at = vtrr_v_refund(lease.rate, empty_at, now - lease.claimed_at, lease.jobs)
        WHERE id = lease.id;
        refunded := refunded || lease.key;
    END LOOP;
    RETURN refunded;
END $$;

-- Take the weights of released jobs off their locked partitions' virtual times. The arrays have an
-- element for each job.
CREATE FUNCTION vtrr_v_refund_weights(name text, keys text[], weights int[])
RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    refund record;
BEGIN
    FOR refund IN
        SELECT p.id, weight FROM (
            SELECT key, sum(one) AS weight FROM unnest(keys, weights) u (key, one) GROUP BY key
        ) refunds, LATERAL (
            SELECT id FROM vtrr_django_partition
            WHERE queue = name AND partition_key BETWEEN key AND key ORDER BY partition_key
        ) p
    LOOP
        UPDATE vtrr_django_partition
        SET virtual_time = virtual_time - refund.weight / COALESCE(share, declared_share)
        WHERE id = refund.id;
    END LOOP;
END $$;

-- Save the outcomes whose tokens are valid, and update their partitions. Rows are locked in this
-- order: jobs by id, the queue if it counts slots or has a LIMIT, and partitions by key.
--
-- "done" has the indexes of those outcomes, and "freed" their partitions. "changed",
-- "unknown_plans" and "wakes" come from vtrr_v_refresh().
CREATE FUNCTION vtrr_v_finish(
    config jsonb, outcomes jsonb, leases boolean,
    OUT done int[], OUT freed text[], OUT batches text[], OUT locks_partitions boolean,
    OUT changed text[], OUT unknown_plans text[], OUT wakes boolean
) LANGUAGE plpgsql :SETTINGS AS $$
DECLARE
    name text := config ->> 'queue';
    measured boolean := (config -> 'measured')::boolean;
    now bigint := vtrr_v_now(config);
    job record;
    last_id text;
    runtime float8;
    runtimes float8[];
    charged float8[];
    claims bigint[];
    ended tid[];
    ended_outcomes jsonb[];
    ended_runtimes float8[];
    unstarted text[];
    unstarted_claims bigint[];
    released text[];
    weights int[];
    returned text[] := '{}';
BEGIN
    FOR job IN
        SELECT outcome, j.* FROM jsonb_array_elements(outcomes) outcome, LATERAL (
            SELECT ctid AS address, id, token, partition_key::text AS key, weight, claimed_at,
                live.charged, strpos(payload, :BATCH_MARK) > 0 AS is_member
            FROM vtrr_django_job live
            WHERE queue = name AND id BETWEEN outcome ->> 'id' AND outcome ->> 'id'
                AND state + 0 = :LEASED
            ORDER BY id FOR UPDATE
        ) j
    LOOP
        CONTINUE WHEN job.token <> job.outcome ->> 'token' OR job.id = last_id;
        last_id := job.id;
        runtime := COALESCE(
            (job.outcome -> 'runtime')::float8, GREATEST(0, (now - job.claimed_at) / 1e6::float8)
        );
        done := done || (job.outcome -> 'index')::int;
        freed := freed || job.key;
        IF measured THEN
            runtimes := array_append(runtimes, runtime);
            charged := array_append(charged, job.charged);
            claims := array_append(claims, job.claimed_at);
        END IF;
        IF job.outcome ->> 'kind' IN ('ack', 'fail') THEN
            ended := ended || job.address;
            ended_outcomes := array_append(ended_outcomes, job.outcome);
            ended_runtimes := ended_runtimes || runtime;
            IF (config -> 'reruns')::boolean THEN
                PERFORM vtrr_v_drop_earlier_run(name, job.id);
            END IF;
            IF job.is_member THEN
                batches := batches
                    || vtrr_v_end_member(name, job.id, job.outcome ->> 'kind' = 'fail', now);
            END IF;
        ELSIF vtrr_v_reschedule(job.address, job.outcome, now) THEN
            returned := returned || job.key;
        END IF;
        IF job.outcome ? 'unstarted' THEN
            unstarted := unstarted || job.key;
            unstarted_claims := unstarted_claims || job.claimed_at;
            IF job.outcome ->> 'kind' = 'release' AND runtime = 0 AND NOT measured THEN
                released := released || job.key;
                weights := weights || job.weight;
            END IF;
        END IF;
    END LOOP;
    IF ended IS NOT NULL THEN
        PERFORM vtrr_v_archive(config, ended, ended_outcomes, ended_runtimes, now);
    END IF;

    IF (measured AND done IS NOT NULL) OR (leases AND (config -> 'locks_queue')::boolean) THEN
        PERFORM FROM vtrr_django_queuestate WHERE queue = name FOR NO KEY UPDATE;
    END IF;
    locks_partitions := false;
    IF done IS NULL THEN
        RETURN;
    END IF;
    locks_partitions := measured OR unstarted IS NOT NULL;
    IF measured THEN
        PERFORM vtrr_v_charge(
            config, array_agg(key), array_agg(seconds), array_agg(paid), array_agg(claim)
        )
        FROM (
            SELECT * FROM unnest(done, freed, runtimes, charged, claims)
                jobs (index, key, seconds, paid, claim)
            ORDER BY index
        ) sorted;
    ELSIF locks_partitions THEN
        PERFORM vtrr_v_lock_partitions(name, freed);
    END IF;
    IF unstarted IS NOT NULL THEN
        returned := returned || vtrr_v_refund_tokens(config, unstarted, unstarted_claims, now);
    END IF;
    returned := returned || ARRAY(
        SELECT key FROM (SELECT DISTINCT unnest(freed) AS key) keys, LATERAL (
            SELECT at_limit, blocked_until FROM vtrr_django_partition
            WHERE queue = name AND partition_key BETWEEN key AND key
            ORDER BY partition_key DESC LIMIT 1
        ) p
        WHERE at_limit AND blocked_until IS NULL
    );
    IF returned <> '{}' THEN
        SELECT r.changed, r.unknown_plans, r.wakes INTO changed, unknown_plans, wakes
        FROM vtrr_v_refresh(config, returned, '{}') r;
        locks_partitions := true;
    END IF;
    IF released IS NOT NULL THEN
        PERFORM vtrr_v_refund_weights(name, released, weights);
    END IF;
END $$;
