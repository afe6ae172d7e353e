-- End a round of new tenants. This repeats domain/leasing/rounds.py and queue_time.py.

CREATE FUNCTION vtrr_v_round_start(current_tag float8) RETURNS float8 LANGUAGE sql AS $$
    SELECT current_tag * (1 - :ROUND_WIDTH::float8)
$$;

CREATE FUNCTION vtrr_v_without_nudge(tag float8, previous float8)
RETURNS float8 LANGUAGE plpgsql AS $$
DECLARE
    rounded float8 := tag * 4097 - (tag * 4097 - tag);
BEGIN
    RETURN CASE WHEN rounded > previous THEN rounded ELSE tag END;
END $$;

-- Count a round's members. The locked partitions, "keys", have "leased_tags" that aren't saved yet.
CREATE FUNCTION vtrr_v_count_round(
    name text, current_period bigint, start float8, keys text[], leased_tags float8[]
) RETURNS int LANGUAGE plpgsql AS $$
BEGIN
    RETURN (SELECT count(*) FROM unnest(leased_tags) tag WHERE tag >= start) + (
        SELECT count(*) FROM (
            SELECT FROM vtrr_django_partition
            WHERE queue = name AND period = current_period AND leased_tag >= start
                AND partition_key <> ALL(keys)
            ORDER BY leased_tag DESC LIMIT 2 * :ROUND_SIZE
        ) saved
    );
END $$;

-- Return the highest virtual time of the waiting partitions. "waiting" has indexes into "tags", for
-- those that aren't saved yet.
CREATE FUNCTION vtrr_v_last_tag(name text, waiting int[], tags float8[])
RETURNS float8 LANGUAGE plpgsql AS $$
BEGIN
    RETURN GREATEST(tags[waiting[cardinality(waiting)]], (
        SELECT virtual_time FROM vtrr_django_partition WHERE queue = name AND eligible
        ORDER BY virtual_time DESC LIMIT 1
    ));
END $$;
