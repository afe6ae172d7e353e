-- Read the first ready jobs of the partitions that a lease has locked, as in lease.py.

-- Read up to "most" jobs of each partition that come after a position in its backlog, or from the
-- start if that is NULL. "owners" has the index of each job's key.
CREATE FUNCTION vtrr_v_next_jobs(
    name text, keys text[], most int,
    after_precedences smallint[], after_times bigint[], after_seqs bigint[],
    OUT owners int[], OUT ids text[], OUT seqs bigint[], OUT precedences smallint[],
    OUT times bigint[], OUT weights int[], OUT sizes int[]
) LANGUAGE plpgsql AS $$
BEGIN
    SELECT array_agg(owner::int), array_agg(id::text), array_agg(seq), array_agg(precedence),
        array_agg(scheduled_at), array_agg(weight), array_agg(size)
    INTO owners, ids, seqs, precedences, times, weights, sizes
    FROM unnest(keys) WITH ORDINALITY listed (key, owner), LATERAL (
        SELECT id, seq, precedence, scheduled_at, weight, octet_length(payload) AS size
        FROM vtrr_django_job
        WHERE queue = name AND state = :READY AND partition_key = key
            AND (precedence, scheduled_at, seq) > (
                COALESCE(after_precedences[owner], '-32768'), COALESCE(after_times[owner], 0),
                COALESCE(after_seqs[owner], 0)
            )
        ORDER BY precedence, scheduled_at, seq LIMIT most
    ) jobs;
END $$;

-- Return vtrr_v_next_jobs() for the start of each backlog, from a position if it has one.
CREATE FUNCTION vtrr_v_first_jobs(config jsonb, tenants anyarray, outdated text[], most int)
RETURNS record LANGUAGE plpgsql AS $$
DECLARE
    tenant vtrr_django_partition;
    start record;
    keys text[];
    precedences smallint[];
    times bigint[];
    seqs bigint[];
BEGIN
    FOREACH tenant IN ARRAY tenants LOOP
        keys := keys || tenant.partition_key::text;
        IF config -> 'positions' -> 'keys' ? tenant.partition_key
            AND tenant.partition_key <> ALL(outdated)
        THEN
            start := vtrr_v_before_head(config, tenant.head_id);
            precedences[cardinality(keys)] := start.precedence;
            times[cardinality(keys)] := start.at;
            seqs[cardinality(keys)] := start.seq;
        END IF;
    END LOOP;
    RETURN vtrr_v_next_jobs(config ->> 'queue', keys, most, precedences, times, seqs);
END $$;

-- Add up to "most" jobs to the result of vtrr_v_next_jobs(). They follow the one at index "job".
CREATE FUNCTION vtrr_v_more_jobs(tenant record, jobs record, job int, most int)
RETURNS record LANGUAGE plpgsql AS $$
DECLARE
    more record := vtrr_v_next_jobs(
        tenant.queue::text, ARRAY[tenant.partition_key::text], most,
        jobs.precedences[job:job], jobs.times[job:job], jobs.seqs[job:job]
    );
BEGIN
    more.owners := jobs.owners || array_replace(more.owners, 1, jobs.owners[job]);
    more.ids := jobs.ids || more.ids;
    more.seqs := jobs.seqs || more.seqs;
    more.precedences := jobs.precedences || more.precedences;
    more.times := jobs.times || more.times;
    more.weights := jobs.weights || more.weights;
    more.sizes := jobs.sizes || more.sizes;
    RETURN more;
END $$;
