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

-- Return the index of the partition that gets a slot, or NULL. See fairness.choose().
CREATE FUNCTION vtrr_v_choose(held int[], shares float8[], quick boolean[], reserved boolean)
RETURNS int LANGUAGE plpgsql AS $$
DECLARE
    last int := cardinality(held);
    lowest float8 := 'Infinity';
    idle float8 := CASE WHEN held[last] = 0 THEN 1 / shares[last] ELSE 'Infinity' END;
BEGIN
    IF reserved THEN
        RETURN CASE WHEN held[last] = 0 THEN last END;
    END IF;
    FOR i IN 1..last LOOP
        lowest := LEAST(lowest, (held[i] + 1) / shares[i]);
    END LOOP;
    FOR i IN 1..last LOOP
        IF (held[i] - quick[i]::int) / shares[i] < lowest AND held[i] / shares[i] < idle THEN
            RETURN i;
        END IF;
    END LOOP;
END $$;
