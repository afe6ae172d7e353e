-- Count the worker slots that partitions hold. This repeats slots.py.

-- Return the queue's busy slots, and an object with those of each partition. This reads all leases.
CREATE FUNCTION vtrr_v_read_held(config jsonb, OUT total int, OUT by_key jsonb)
LANGUAGE plpgsql AS $$
DECLARE
    name text := config ->> 'queue';
    since bigint := vtrr_v_position(config, 'since');
BEGIN
    WITH slots AS (
        SELECT DISTINCT * FROM (
            SELECT claimed_at, partition_key FROM vtrr_django_job
            WHERE queue = name AND lease_expires_at > since ORDER BY lease_expires_at
        ) leased
    )
    SELECT (SELECT count(DISTINCT claimed_at) FROM slots),
        COALESCE(jsonb_object_agg(partition_key, held), '{}')
    INTO total, by_key
    FROM (SELECT partition_key, count(*) AS held FROM slots GROUP BY partition_key) counted;
END $$;

-- Return the slots that a partition holds, which should be about "expected". See slots.recount().
CREATE FUNCTION vtrr_v_recount(config jsonb, key text, expected int)
RETURNS int LANGUAGE plpgsql AS $$
DECLARE
    name text := config ->> 'queue';
BEGIN
    IF config ? 'positions' OR (expected > :COUNTED_SLOTS AND random() * expected > :COUNTED_SLOTS)
    THEN
        RETURN GREATEST(0, expected);
    END IF;
    RETURN count(DISTINCT claimed_at) FROM (
        SELECT claimed_at FROM vtrr_django_job
        WHERE queue = name AND state = :LEASED AND partition_key BETWEEN key AND key
        ORDER BY partition_key
    ) leased;
END $$;

-- Return whether a lease might find that the first FRONT_SIZE waiting partitions all hold slots.
CREATE FUNCTION vtrr_v_may_pass_front(tenants anyarray, slots int[])
RETURNS boolean LANGUAGE plpgsql AS $$
BEGIN
    IF cardinality(tenants) < cardinality(slots) + :FRONT_SIZE - 1 THEN
        RETURN false;  -- No other partition is waiting.
    END IF;
    RETURN (SELECT count(*) FROM unnest(tenants) WHERE held_slots > 0)
        + CASE WHEN 0 = ALL(slots) THEN 0 ELSE cardinality(slots) - 1 END >= :FRONT_SIZE;
END $$;

-- Return the first n waiting partitions without a slot, and the n others with the fewest per share.
CREATE FUNCTION vtrr_v_least_loaded(name text, n int) RETURNS text[] LANGUAGE plpgsql AS $$
BEGIN
    RETURN ARRAY(
        SELECT partition_key FROM vtrr_django_partition
        WHERE queue = name AND eligible AND slots_per_share <= 0
        ORDER BY slots_per_share, virtual_time, head_id LIMIT n
    ) || ARRAY(
        SELECT partition_key FROM vtrr_django_partition
        WHERE queue = name AND eligible AND slots_per_share > 0
        ORDER BY slots_per_share, virtual_time, head_id LIMIT n
    );
END $$;

-- Return the waiting partitions that matter for n reserved slots. See slots.for_reserve().
CREATE FUNCTION vtrr_v_for_reserve(config jsonb, n int, holders jsonb, has_arrivals boolean)
RETURNS text[] LANGUAGE plpgsql AS $$
DECLARE
    name text := config ->> 'queue';
    key text;
    keys text[];
    idle text[];
BEGIN
    FOR key IN
        SELECT partition_key FROM vtrr_django_partition WHERE queue = name AND eligible
        ORDER BY virtual_time, head_id
    LOOP
        keys := array_append(keys, key);
        IF NOT holders ? key THEN
            idle := idle || key;
            EXIT WHEN cardinality(idle) = n;
        END IF;
    END LOOP;
    IF (config -> 'measured')::boolean OR (idle IS NULL AND NOT has_arrivals) THEN
        RETURN idle;
    END IF;
    RETURN keys;
END $$;

-- Return one number that records that the lease has put a job of partition "own" into a slot.
CREATE FUNCTION vtrr_v_pair(own int, slot int) RETURNS bigint LANGUAGE sql AS $$
    SELECT own::bigint << 32 | slot
$$;

-- Don't count the slot that is being filled, so that all its jobs are chosen like its first.
CREATE FUNCTION vtrr_v_other_slots(INOUT held int[], pairs bigint[], slot int)
LANGUAGE plpgsql AS $$
DECLARE
    pair bigint;
BEGIN
    FOREACH pair IN ARRAY pairs LOOP
        IF pair = vtrr_v_pair((pair >> 32)::int, slot) THEN
            held[pair >> 32] := held[pair >> 32] - 1;
        END IF;
    END LOOP;
END $$;
