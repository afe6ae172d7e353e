-- The token bucket of a queue's RATE. This repeats the changes in domain/leasing/rate_bucket.py.
-- Each function returns the bucket's new state and the change's result.
-- A rate is its interval and its burst, followed by 1 if it is by weight.

CREATE FUNCTION vtrr_v_free_tokens(bucket jsonb, rate bigint[], now bigint)
RETURNS bigint LANGUAGE sql AS $$
    SELECT CASE WHEN rate[3] = 1 AND count(*) > 0 THEN 0 ELSE
        vtrr_v_tokens(rate, (bucket ->> 'empty_at')::bigint, now)
        - COALESCE(sum((value -> 0)::bigint), 0)
    END
    FROM jsonb_each(bucket -> 'reserved')
$$;

CREATE FUNCTION vtrr_v_token_wait(bucket jsonb, rate bigint[], now bigint)
RETURNS bigint LANGUAGE sql AS $$
    SELECT CASE WHEN wait > 0 THEN LEAST(wait, :MAX_WAIT)
        WHEN rate[3] = 1 THEN :RETRY_BY_WEIGHT ELSE LEAST(rate[1], :RETRY) END
    FROM (SELECT (bucket ->> 'empty_at')::bigint + rate[1] - now AS wait) one
$$;

CREATE FUNCTION vtrr_v_spend_tokens(bucket jsonb, rate bigint[], now bigint, jobs bigint)
RETURNS jsonb LANGUAGE sql AS $$
    SELECT bucket || jsonb_build_object(
        'empty_at', vtrr_v_spend(rate, (bucket ->> 'empty_at')::bigint, now, jobs)
    )
$$;

CREATE FUNCTION vtrr_v_hold(rate bigint[])
RETURNS bigint LANGUAGE sql AS $$
    SELECT LEAST(GREATEST(rate[1] * rate[2], :MIN_HOLD), :MAX_HOLD)
$$;

CREATE FUNCTION vtrr_v_is_behind(bucket jsonb, queues text, tag float8, now bigint)
RETURNS boolean LANGUAGE sql AS $$
    SELECT EXISTS (
        SELECT FROM jsonb_each(bucket -> queues)
        WHERE value::bigint > now AND (bucket -> 'tags' -> key)::float8 < tag
    )
$$;

CREATE FUNCTION vtrr_v_reserve(
    INOUT bucket jsonb, change jsonb, rate bigint[], now bigint, OUT result jsonb
) LANGUAGE plpgsql AS $$
DECLARE
    name text := change ->> 'queue';
    share float8 := (change ->> 'share')::float8;
    virtual_time float8 := (bucket -> 'virtual_time')::float8;
    hold bigint := vtrr_v_hold(rate);
    expired record;
    free bigint;
    tag float8;
BEGIN
    FOR expired IN SELECT * FROM jsonb_each(bucket -> 'reserved') WHERE (value -> 1)::bigint <= now
    LOOP
        bucket := vtrr_v_spend_tokens(bucket, rate, now, (expired.value -> 0)::bigint)
            #- ARRAY['reserved', expired.key];
    END LOOP;
    free := vtrr_v_free_tokens(bucket, rate, now);
    IF share IS NOT NULL THEN
        tag := GREATEST(
            COALESCE((bucket -> 'tags' -> name)::float8, 0), virtual_time - :CREDIT / share
        );
        bucket := jsonb_set(bucket, ARRAY['tags', name], to_jsonb(tag)) #- ARRAY['waiting', name];
        IF vtrr_v_is_behind(bucket, 'waiting', tag, now) THEN
            free := 0;
        ELSIF vtrr_v_is_behind(bucket, 'active', tag, now) THEN
            free := free - rate[2] / 2;
        END IF;
        IF free > 0 THEN
            bucket := jsonb_set(bucket, ARRAY['active', name], to_jsonb(now + hold))
                || jsonb_build_object('virtual_time', GREATEST(virtual_time, tag));
        ELSE
            bucket := jsonb_set(bucket, ARRAY['waiting', name], to_jsonb(
                GREATEST(now, (bucket ->> 'empty_at')::bigint + rate[1]) + hold
            ));
        END IF;
    END IF;
    free := LEAST(free, (change -> 'wanted')::bigint);
    IF free <= 0 THEN
        result := jsonb_build_array(0, vtrr_v_token_wait(bucket, rate, now));
        RETURN;
    END IF;
    bucket := jsonb_set(
        bucket, ARRAY['reserved', change ->> 'id'], jsonb_build_array(free, now + :RESERVATION)
    );
    result := jsonb_build_array(free, 0);
END $$;

CREATE FUNCTION vtrr_v_settle(
    INOUT bucket jsonb, change jsonb, rate bigint[], now bigint, OUT result jsonb
) LANGUAGE plpgsql AS $$
DECLARE
    name text := change ->> 'queue';
    share float8 := (change ->> 'share')::float8;
    used bigint := (change -> 'used')::bigint;
BEGIN
    IF used < (bucket -> 'reserved' -> (change ->> 'id') -> 0)::bigint THEN
        bucket := bucket #- ARRAY['active', name];
    END IF;
    bucket := bucket #- ARRAY['reserved', change ->> 'id'];
    IF used = 0 THEN
        RETURN;
    END IF;
    bucket := vtrr_v_spend_tokens(bucket, rate, now, used);
    IF share IS NOT NULL THEN
        bucket := jsonb_set(bucket, ARRAY['tags', name], to_jsonb(
            COALESCE((bucket -> 'tags' -> name)::float8, 0) + used / share
        ));
        IF rate[3] = 1 THEN
            bucket := jsonb_set(bucket, ARRAY['active', name], to_jsonb(
                GREATEST(now, (bucket ->> 'empty_at')::bigint + rate[1]) + vtrr_v_hold(rate)
            ));
        END IF;
    END IF;
    IF vtrr_v_free_tokens(bucket, rate, now) <= 0 THEN
        result := vtrr_v_token_wait(bucket, rate, now);
    END IF;
END $$;

CREATE FUNCTION vtrr_v_change_locked(config jsonb, change jsonb)
RETURNS jsonb LANGUAGE plpgsql :SETTINGS AS $$
DECLARE
    rate bigint[] := (change ->> 'rate')::bigint[];
    before jsonb;
    bucket jsonb;
    result jsonb;
    lease jsonb;
    now bigint;
    due bigint;
    sent bigint;
BEGIN
    LOOP
        SELECT :EMPTY_BUCKET::jsonb || state::jsonb INTO before FROM vtrr_django_ratebucket
        WHERE name = config ->> 'bucket' FOR NO KEY UPDATE;
        EXIT WHEN FOUND;
        INSERT INTO vtrr_django_ratebucket (name, state) VALUES (config ->> 'bucket', '{}')
        ON CONFLICT (name) DO NOTHING;
    END LOOP;
    now := vtrr_v_now(config);
    bucket := before;
    CASE change ->> 'kind'
    WHEN 'reserve' THEN
        SELECT * INTO bucket, result FROM vtrr_v_reserve(before, change, rate, now);
    WHEN 'settle' THEN
        SELECT * INTO bucket, result FROM vtrr_v_settle(before, change, rate, now);
    WHEN 'refund' THEN
        FOR lease IN SELECT jsonb_array_elements(change -> 'leases') LOOP
            bucket := bucket || jsonb_build_object('empty_at', vtrr_v_refund(
                rate, (bucket ->> 'empty_at')::bigint,
                (lease -> 0)::bigint + now - (config -> 'started')::bigint, (lease -> 1)::bigint
            ));
        END LOOP;
    WHEN 'wakeup' THEN
        due := now + (change -> 'delay')::bigint;
        sent := (bucket -> 'wakeup_at')::bigint;
        IF sent IS DISTINCT FROM (change ->> 'own')::bigint
            AND sent > now AND sent <= due + :WAKEUP_PRECISION
        THEN
            result := jsonb_build_array(NULL, sent - now);
        ELSE
            bucket := bucket || jsonb_build_object('wakeup_at', due);
            result := jsonb_build_array(due, due - now);
        END IF;
    END CASE;
    IF bucket <> before THEN
        UPDATE vtrr_django_ratebucket SET state = bucket WHERE name = config ->> 'bucket';
    END IF;
    RETURN result;
END $$;

CREATE PROCEDURE vtrr_v_change_bucket(config jsonb, request jsonb, INOUT reply text)
LANGUAGE plpgsql AS $$
BEGIN
    :READ_COMMITTED
    SET LOCAL synchronous_commit TO off;
    reply := COALESCE(vtrr_v_change_locked(config, request), 'null');
    COMMIT;
END $$;
