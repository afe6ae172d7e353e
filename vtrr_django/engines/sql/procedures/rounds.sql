-- End a round of new tenants. This repeats domain/leasing/rounds.py and queue_time.py.

CREATE FUNCTION vtrr_v_round_start(current_tag float8) RETURNS float8 LANGUAGE sql AS $$
    SELECT current_tag * (1 - :ROUND_WIDTH::float8)
$$;

-- Count the members of the round at "tag". The locked "tenants" have unsaved "leased_tags".
CREATE FUNCTION vtrr_v_count_round(tenants anyarray, leased_tags float8[], tag float8)
RETURNS int LANGUAGE plpgsql AS $$
DECLARE
    first vtrr_django_partition := tenants[1];
    start float8 := vtrr_v_round_start(tag);
BEGIN
    RETURN (
        -- See time_columns() for why the count may stop before ROUND_SIZE.
        SELECT CASE WHEN min(one) < max(one) THEN count(*) ELSE LEAST(count(*), :ROUND_SIZE - 1) END
        FROM unnest(leased_tags || ARRAY(
            SELECT leased_tag FROM vtrr_django_partition
            WHERE queue = first.queue AND period = first.period AND leased_tag >= start
                AND id <> ALL(ARRAY(SELECT id FROM unnest(tenants)))
            ORDER BY leased_tag DESC LIMIT 2 * :ROUND_SIZE
        )) one
        WHERE one >= start
    );
END $$;

-- Return the lowest virtual time "above" a value of any waiting partition except "tenants".
CREATE FUNCTION vtrr_v_other_tag(tenants anyarray, above float8)
RETURNS float8 LANGUAGE plpgsql AS $$
DECLARE
    first vtrr_django_partition := tenants[1];
BEGIN
    RETURN (
        SELECT virtual_time FROM vtrr_django_partition
        WHERE queue = first.queue AND eligible AND virtual_time > above
            AND id <> ALL(ARRAY(SELECT id FROM unnest(tenants)))
        ORDER BY virtual_time LIMIT 1
    );
END $$;

-- Return the queue's virtual time after partition "own" has ended a round. It and "waiting" are
-- indexes into the locked "tenants", whose "tags" aren't saved yet.
CREATE FUNCTION vtrr_v_next_round(
    measured boolean, tenants anyarray, waiting int[], tags float8[], own int
) RETURNS float8 LANGUAGE plpgsql AS $$
DECLARE
    passed float8;
BEGIN
    IF measured THEN
        passed := LEAST(
            vtrr_v_other_tag(tenants, tags[own]),
            (SELECT min(tags[one]) FROM unnest(waiting) one WHERE tags[one] > tags[own])
        );
    END IF;
    RETURN (1 + :NUDGE::float8) * COALESCE(passed, tags[own]);
END $$;
