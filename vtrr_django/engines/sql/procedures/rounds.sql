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
    RETURN (SELECT count(*) FROM unnest(leased_tags) one WHERE one >= start) + (
        SELECT count(*) FROM (
            SELECT FROM vtrr_django_partition
            WHERE queue = first.queue AND period = first.period AND leased_tag >= start
                AND id <> ALL(ARRAY(SELECT id FROM unnest(tenants)))
            ORDER BY leased_tag DESC LIMIT 2 * :ROUND_SIZE
        ) saved
    );
END $$;

-- Return the queue's virtual time after partition "own" has ended a round. It and "waiting" are
-- indexes into "tags", which aren't saved yet.
CREATE FUNCTION vtrr_v_next_round(
    measured boolean, name text, waiting int[], tags float8[], own int
) RETURNS float8 LANGUAGE plpgsql AS $$
DECLARE
    last_tag float8 := tags[own];
BEGIN
    IF measured THEN
        last_tag := GREATEST(last_tag, tags[waiting[cardinality(waiting)]], (
            SELECT virtual_time FROM vtrr_django_partition WHERE queue = name AND eligible
            ORDER BY virtual_time DESC LIMIT 1
        ));
    END IF;
    RETURN (1 + :NUDGE::float8) * last_tag;
END $$;
