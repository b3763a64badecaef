-- Own a claim whose lease has expired. The condition on the token that was seen lets one of several rivals succeed. If
-- no operation had begun, nothing has taken effect, and the claim becomes one for the request of the new owner.
CREATE OR REPLACE FUNCTION idempotency_take_over_v1(
    p_id uuid,
    p_seen_token uuid,
    p_seen_begun boolean,
    p_token uuid,
    p_fingerprint bytea,
    p_fingerprint_scheme smallint,
    p_mode text,
    p_lease double precision,  -- seconds
    p_max_wait double precision  -- seconds
) RETURNS boolean LANGUAGE plpgsql
SET enable_seqscan = off
SET jit = off
AS $$
DECLARE
    session_lock_timeout constant text := current_setting('lock_timeout');
    taken boolean := false;
BEGIN
    PERFORM set_config('lock_timeout', idempotency_milliseconds_v1(p_max_wait), true);
    BEGIN
        UPDATE idempotency_key_in_flight AS k SET
            owner_token = p_token,
            fingerprint = CASE WHEN p_seen_begun THEN k.fingerprint ELSE p_fingerprint END,
            fingerprint_scheme = CASE WHEN p_seen_begun THEN k.fingerprint_scheme ELSE p_fingerprint_scheme END,
            mode = p_mode,
            attempts = least(k.attempts + 1, 32767),
            lease_expires_at = clock_timestamp() + make_interval(secs => p_lease)
        WHERE k.id = p_id AND k.owner_token = p_seen_token AND k.lease_expires_at <= clock_timestamp()
            -- If an operation has begun since then, only that operation may continue.
            AND (k.steps IS NOT NULL) = p_seen_begun
            AND (k.steps IS NULL OR p_mode = 'phased');
        taken := FOUND;
    EXCEPTION
        WHEN lock_not_available OR deadlock_detected THEN
            -- Its owner is just sealing. If DDL has locked the table instead, this raises, as in the claim.
            LOCK TABLE idempotency_key_in_flight IN ROW EXCLUSIVE MODE NOWAIT;
        WHEN serialization_failure THEN
            -- The owner has just sealed it.
            taken := false;
    END;
    PERFORM set_config('lock_timeout', session_lock_timeout, true);
    RETURN taken;
END
$$;
