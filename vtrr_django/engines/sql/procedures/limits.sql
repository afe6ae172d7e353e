-- The clock, and the limits. This repeats domain/leasing/limits.py and settings/rates.py.

-- Return the time in microseconds. It advances during a call, which may wait for locks.
CREATE FUNCTION vtrr_v_now(config jsonb) RETURNS bigint LANGUAGE sql AS $$
    SELECT (config -> 'started')::bigint
        + (date_part('epoch', clock_timestamp() - statement_timestamp()) * 1000000)::bigint
$$;

CREATE FUNCTION vtrr_v_limit(config jsonb, own int, declared int) RETURNS int LANGUAGE sql AS $$
    SELECT LEAST(
        COALESCE(
            own,
            CASE WHEN (config -> 'limit_varies')::boolean THEN declared END,
            (config ->> 'limit')::int
        ),
        (config ->> 'cap')::int
    )
$$;

-- Return how many more jobs a tenant may run, or NULL if it has no limit.
CREATE FUNCTION vtrr_v_room(config jsonb, tenant record) RETURNS int LANGUAGE plpgsql AS $$
DECLARE
    most int := vtrr_v_limit(config, tenant.in_flight_limit, tenant.declared_limit);
BEGIN
    IF most IS NULL THEN
        RETURN NULL;
    END IF;
    RETURN most - count(*) FROM (
        SELECT FROM vtrr_django_job
        WHERE queue = tenant.queue AND state = :LEASED
            AND partition_key BETWEEN tenant.partition_key AND tenant.partition_key
        ORDER BY partition_key
    ) leased;
END $$;

-- Return how many more jobs the queue's LIMIT allows.
CREATE FUNCTION vtrr_v_queue_room(config jsonb) RETURNS int LANGUAGE plpgsql AS $$
DECLARE
    name text := config ->> 'queue';
    most int := (config -> 'queue_limit')::int;
BEGIN
    RETURN most - count(*) FROM (
        SELECT FROM vtrr_django_job
        WHERE queue = name AND lease_expires_at > vtrr_v_position(config, 'since')
        ORDER BY lease_expires_at LIMIT most
    ) leased;
END $$;

-- Return the interval and the burst of a Rate's short form, or NULL if it is corrupt.
CREATE FUNCTION vtrr_v_parse_rate(rate text) RETURNS bigint[] LANGUAGE plpgsql STRICT AS $$
DECLARE
    parts text[] := string_to_array(rate, ' burst ');
    period text := split_part(parts[1], '/', 2);
    periods text := rtrim(period, 'smhdw');
    step numeric;
    burst numeric;
BEGIN
    IF rate !~ '^[0-9]+(?:\.[0-9]+)?/(?:[0-9]+(?:\.[0-9]+)?)?(?:ms|[smhdw])(?: burst [0-9]+)?$' THEN
        RETURN NULL;
    END IF;
    step := COALESCE(NULLIF(periods, ''), '1')::numeric(90, 20)
        * (:UNITS::jsonb -> substr(period, length(periods) + 1))::bigint
        / NULLIF(split_part(rate, '/', 1)::numeric, 0);
    burst := COALESCE(parts[2]::numeric, ceil(1000000 / NULLIF(step, 0)));
    IF step >= 1 AND burst * ceil(step) BETWEEN 1 AND :MAX_REFILL THEN
        RETURN ARRAY[ceil(step), burst];
    END IF;
    RETURN NULL;
END $$;

CREATE FUNCTION vtrr_v_rate(config jsonb, own text, declared text)
RETURNS bigint[] LANGUAGE sql AS $$
    SELECT COALESCE(
        vtrr_v_parse_rate(own),
        CASE WHEN (config -> 'rate_varies')::boolean THEN vtrr_v_parse_rate(declared) END,
        (config ->> 'rate')::bigint[]
    )
$$;

CREATE FUNCTION vtrr_v_spend(rate bigint[], empty_at bigint, now bigint, jobs bigint)
RETURNS bigint LANGUAGE sql AS $$
    SELECT GREATEST(empty_at, now - rate[1] * rate[2]) + jobs * rate[1]
$$;

CREATE FUNCTION vtrr_v_tokens(rate bigint[], empty_at bigint, now bigint)
RETURNS bigint LANGUAGE sql AS $$
    SELECT GREATEST(0, (now - vtrr_v_spend(rate, empty_at, now, 0)) / rate[1])
$$;

CREATE FUNCTION vtrr_v_refund(rate bigint[], empty_at bigint, held bigint, jobs bigint)
RETURNS bigint LANGUAGE sql AS $$
    SELECT empty_at - GREATEST(0, jobs * rate[1] - held)
$$;

-- Return NULL if a job may start, or else when to check again. That is now if the plan is unknown.
CREATE FUNCTION vtrr_v_blocked_until(config jsonb, tenant record, rate bigint[], now bigint)
RETURNS bigint LANGUAGE plpgsql AS $$
DECLARE
    available_at bigint := GREATEST(tenant.throttled_until, tenant.empty_at + rate[1]);
BEGIN
    RETURN CASE
        WHEN available_at > now THEN LEAST(available_at, now + :MAX_WAIT)
        WHEN tenant.declared_rate IS NULL AND (config -> 'has_plans')::boolean THEN now
    END;
END $$;
