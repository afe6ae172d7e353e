-- The formulas of domain/leasing/fairness.py.

CREATE FUNCTION vtrr_v_after_lease(tag float8, cost float8, share float8, current_tag float8)
RETURNS float8 LANGUAGE sql AS $$
    SELECT GREATEST(tag + cost / share, current_tag - GREATEST(1, :MAX_OWED_JOBS * cost / share))
$$;

CREATE FUNCTION vtrr_v_after_charge(
    virtual_time float8, seconds float8, runtime float8, share float8, current_tag float8
) RETURNS float8 LANGUAGE sql AS $$
    SELECT GREATEST(virtual_time, current_tag, LEAST(
        GREATEST(virtual_time, current_tag) + seconds / share,
        current_tag + (:MAX_LEAD_RUNS * runtime + :MAX_LEAD_SECONDS) / share
    ))
$$;

-- Return a partition's virtual time after leasing a job. It includes rounds.without_nudge().
CREATE FUNCTION vtrr_v_next_tag(
    measured boolean, tag float8, weight int, size int, share float8, current_tag float8
) RETURNS float8 LANGUAGE plpgsql AS $$
DECLARE
    overhead float8 := :OVERHEAD::float8 * (1 + size / :OVERHEAD_BYTES);
    exact float8 := CASE
        WHEN measured THEN vtrr_v_after_charge(tag, overhead, 0, share, current_tag)
        ELSE vtrr_v_after_lease(tag, weight, share, current_tag)
    END;
    rounded float8 := exact * 4097 - (exact * 4097 - exact);
BEGIN
    RETURN CASE WHEN rounded > tag THEN rounded ELSE exact END;
END $$;

-- Return those of "waiting" that compete for a slot. It has indexes into the other arrays.
CREATE FUNCTION vtrr_v_contenders(waiting int[], held int[], shares float8[])
RETURNS int[] LANGUAGE plpgsql AS $$
DECLARE
    own int;
    idle int;
    least_loaded int;
    lowest float8 := 'Infinity';
BEGIN
    FOR place IN 1..:FRONT_SIZE LOOP
        IF COALESCE(held[waiting[place]], 0) = 0 THEN
            RETURN waiting[:place];
        END IF;
    END LOOP;
    FOREACH own IN ARRAY waiting LOOP
        IF held[own] = 0 THEN
            idle := COALESCE(idle, own);
        ELSIF held[own] / shares[own] < lowest THEN
            lowest := held[own] / shares[own];
            least_loaded := CASE WHEN idle IS NULL THEN own END;
        END IF;
    END LOOP;
    RETURN waiting[1 : :FRONT_SIZE] || array_remove(ARRAY[least_loaded, idle], NULL);
END $$;

-- Return the place in "waiting" of the partition that gets a slot, or NULL.
CREATE FUNCTION vtrr_v_choose(
    waiting int[], held int[], shares float8[], quick boolean[], reserved boolean
) RETURNS int LANGUAGE plpgsql AS $$
DECLARE
    front int[] := vtrr_v_contenders(waiting, held, shares);
    last int := front[cardinality(front)];
    lowest float8 := 'Infinity';
    idle float8 := CASE WHEN held[last] = 0 THEN 1 / shares[last] ELSE 'Infinity' END;
    own int;
BEGIN
    IF reserved THEN
        RETURN CASE WHEN held[last] = 0 THEN array_position(waiting, last) END;
    END IF;
    FOREACH own IN ARRAY front LOOP
        lowest := LEAST(lowest, (held[own] + 1) / shares[own]);
    END LOOP;
    FOREACH own IN ARRAY front LOOP
        IF (held[own] - quick[own]::int) / shares[own] < lowest AND held[own] / shares[own] < idle
        THEN
            RETURN array_position(waiting, own);
        END IF;
    END LOOP;
END $$;
