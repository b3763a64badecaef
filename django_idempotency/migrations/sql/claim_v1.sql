-- Try to claim a key. Return the record if the key has one.
--
-- The order of the statements matters. An INSERT that waited for a rival succeeds when the rival has sealed its record,
-- because sealing moved the row to another partition. So the sealed records are searched again after it. Under READ
-- COMMITTED, that query has a new snapshot and finds the row. In other isolation levels it would not, so nothing is
-- claimed.
--
-- Functions are called by assignments, which cost a fraction of PERFORM.
CREATE OR REPLACE FUNCTION idempotency_claim_v1(
    p_id uuid,
    p_scope text,
    p_key text,
    p_fingerprint bytea,
    p_token uuid,
    p_scheme smallint,
    p_mode text,
    p_lease double precision,  -- seconds
    p_max_wait double precision,  -- seconds
    p_limit_silence boolean  -- the effect follows in this transaction: end it if no statement comes
) RETURNS text LANGUAGE plpgsql  -- 'claimed', 'waited', 'wrong_isolation', or the record as JSON
-- For a partition that was vacuumed while empty, the planner prefers a sequential scan, and would keep that plan.
SET enable_seqscan = off
-- If a partition has no index, that makes the plan look so expensive that each call would compile it for a second.
SET jit = off
-- For locks that are taken before the body begins, such as that of a row type. The body changes it.
SET lock_timeout = '2s'
AS $$
DECLARE
    started constant timestamptz := clock_timestamp();
    waited double precision := 0;
    standing text;
    sealed_until timestamptz;
    sealed_rows regclass := 'idempotency_key_sealed';  -- a variable: over a literal, the planner would look once
    ignored text;
BEGIN
    IF current_setting('transaction_isolation') <> 'read committed' THEN
        RETURN 'wrong_isolation';
    END IF;
    IF p_limit_silence THEN
        ignored := idempotency_limit_silence_v1(p_lease);
    END IF;

    WHILE waited < p_max_wait LOOP
        ignored := set_config('lock_timeout', idempotency_milliseconds_v1(p_max_wait - waited), true);

        SELECT idempotency_record_v1(k) INTO standing FROM idempotency_key AS k
        WHERE k.id = p_id AND (k.state = 'in_flight' OR k.expires_at > clock_timestamp());
        IF FOUND THEN
            RETURN standing;
        END IF;
        -- In each turn, so that the loop ends even if only the second search sees a record, as during a detachment.
        waited := extract(epoch FROM clock_timestamp() - started);

        BEGIN
            INSERT INTO idempotency_key_in_flight (
                id, state, scope, key, fingerprint, fingerprint_scheme, mode, owner_token, attempts, claimed_at,
                lease_expires_at, sweeps
            ) VALUES (
                p_id, 'in_flight', p_scope, p_key, p_fingerprint, p_scheme, p_mode, p_token, 1, clock_timestamp(),
                clock_timestamp() + make_interval(secs => p_lease), 0
            ) ON CONFLICT (id) DO NOTHING;
        EXCEPTION WHEN lock_not_available OR deadlock_detected THEN
            -- A rival has the key. If DDL has locked the table instead, this raises, and the store is unavailable.
            LOCK TABLE idempotency_key_in_flight IN ROW EXCLUSIVE MODE NOWAIT;
            EXIT;
        END;
        IF NOT FOUND THEN
            -- The rival ended between the two queries. Try again.
            waited := extract(epoch FROM clock_timestamp() - started);
            CONTINUE;
        END IF;

        -- This transaction remembers the partitions that it has seen. This call makes it notice new ones.
        ignored := pg_partition_root(sealed_rows);
        -- The latest one: a cached plan may still see an expired record in a partition that is being detached.
        SELECT max(k.expires_at) INTO sealed_until FROM idempotency_key_sealed AS k WHERE k.id = p_id;
        IF sealed_until > clock_timestamp() THEN
            DELETE FROM idempotency_key_in_flight AS k WHERE k.id = p_id AND k.owner_token = p_token;
            CONTINUE;
        END IF;
        IF sealed_until IS NOT NULL THEN
            -- An expired record would collide with the new one at the seal, after the effect.
            DELETE FROM idempotency_key_sealed AS k WHERE k.id = p_id AND k.expires_at <= clock_timestamp();
        END IF;
        RETURN 'claimed';
    END LOOP;
    RETURN 'waited';
END
$$;
