-- Try to claim a key. Return the record if the key has one.
--
-- The order of the statements matters. An INSERT that waited for a rival succeeds when the rival has sealed its record,
-- because sealing moved the row to another partition. So the sealed records are searched again after it. Under READ
-- COMMITTED, that query has a new snapshot and finds the row. In other isolation levels it would not, so nothing is
-- claimed.
--
-- A new session pays for each partition that it plans for. So the first search, which only spares retries the INSERT,
-- ends at the retention. The second one must miss nothing. It has no bound, and reads no column: that costs no more than
-- a proof that later partitions are empty.
--
-- A session also pays for the first use of each cast and operator, which quoted numbers avoid. Functions are called
-- by assignments, which cost a fraction of PERFORM.
CREATE OR REPLACE FUNCTION idempotency_claim_v2(
    p_id uuid,
    p_scope text,
    p_key text,
    p_fingerprint bytea,
    p_token uuid,
    p_scheme smallint,
    p_mode text,
    p_lease interval,
    p_max_wait integer,  -- milliseconds
    p_retention interval,
    OUT answer text,  -- 'claimed', 'waited', 'wrong_isolation', or the record as JSON
    OUT body bytea
) LANGUAGE plpgsql
-- For a partition that was vacuumed while empty, the planner prefers a sequential scan, and would keep that plan.
SET enable_seqscan = off
-- If a partition has no index, that makes the plan look so expensive that each call would compile it for a second.
SET jit = off
-- One plan for all partitions then looks cheaper than planning each call, so a session keeps it after five calls.
SET random_page_cost = 0
-- The planner would read the CHECK of each partition in vain.
SET constraint_exclusion = off
-- For locks that are taken before the body begins, such as that of a row type. The body changes it.
SET lock_timeout = '2s'
AS $$
DECLARE
    started constant timestamptz := clock_timestamp();
    turn_started timestamptz := started;
    wait_left integer := p_max_wait;
    latest timestamptz := started + p_retention;
    standing idempotency_key;
    sealed_until timestamptz;
    sealed_rows regclass := 'idempotency_key_sealed';  -- a variable: over a literal, the planner would look once
    root regclass;
    ignored text;
BEGIN
    IF current_setting('transaction_isolation') <> 'read committed' THEN
        answer := 'wrong_isolation';
        RETURN;
    END IF;

    WHILE wait_left > 0 LOOP
        ignored := set_config('lock_timeout', wait_left::text, true);

        -- A claim in flight has no expiry.
        SELECT * INTO standing FROM idempotency_key AS k
        WHERE k.id = p_id AND (k.expires_at IS NULL OR k.expires_at > turn_started AND k.expires_at <= latest);
        IF FOUND THEN
            body := standing.response_body;
            standing.response_body := NULL;  -- or the call would copy it
            answer := idempotency_record_v2(standing);
            RETURN;
        END IF;

        BEGIN
            INSERT INTO idempotency_key_in_flight (
                id, state, scope, key, fingerprint, fingerprint_scheme, mode, owner_token, attempts, claimed_at,
                lease_expires_at, sweeps
            ) VALUES (
                p_id, 'in_flight', p_scope, p_key, p_fingerprint, p_scheme, p_mode, p_token, '1', clock_timestamp(),
                clock_timestamp() + p_lease, '0'
            ) ON CONFLICT (id) DO NOTHING;
        EXCEPTION WHEN lock_not_available OR deadlock_detected THEN
            -- A rival has the key. If DDL has locked the table instead, this raises, and the store is unavailable.
            LOCK TABLE idempotency_key_in_flight IN ROW EXCLUSIVE MODE NOWAIT;
            EXIT;
        END;

        IF FOUND THEN
            -- This transaction remembers the partitions that it has seen. This call makes it notice new ones.
            root := pg_partition_root(sealed_rows);
            PERFORM FROM idempotency_key_sealed AS k WHERE k.id = p_id;
            IF NOT FOUND THEN
                answer := 'claimed';
                RETURN;
            END IF;
            -- The latest one: a cached plan may still see an expired record in a partition that is being detached.
            SELECT max(k.expires_at) INTO sealed_until FROM idempotency_key_sealed AS k WHERE k.id = p_id;
            IF sealed_until > clock_timestamp() THEN
                DELETE FROM idempotency_key_in_flight AS k WHERE k.id = p_id AND k.owner_token = p_token;
            ELSE
                -- An expired record would collide with the new one at the seal, after the effect.
                DELETE FROM idempotency_key_sealed AS k WHERE k.id = p_id AND k.expires_at <= clock_timestamp();
                answer := 'claimed';
                RETURN;
            END IF;
        END IF;

        -- There is a record that the first search has not seen. It gets another turn, however long this one took. The
        -- loop ends even if only the second search sees the record, as during a detachment.
        EXIT WHEN extract(epoch FROM turn_started - started) * 1000 >= p_max_wait;
        turn_started := clock_timestamp();
        wait_left := greatest(p_max_wait - extract(epoch FROM turn_started - started) * 1000, 1);
        latest := 'infinity';
    END LOOP;
    answer := 'waited';
END
$$;
