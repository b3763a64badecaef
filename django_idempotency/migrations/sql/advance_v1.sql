-- Record the progress of an operation, in the transaction of the phase that made it. An owner that has lost its lease
-- changes nothing, as at the seal.
CREATE OR REPLACE FUNCTION idempotency_advance_v1(
    p_id uuid,
    p_token uuid,
    p_operation text,
    p_parameters jsonb,
    p_steps jsonb,
    p_recovery_point text,
    p_lease double precision,  -- seconds
    p_stale_after double precision,  -- seconds from the end of the lease until a sweeper may take over
    p_durable boolean,  -- COMMIT follows, and then a call to another system relies on it
    p_least_steps integer  -- with fewer, the database has lost a phase that the owner has committed
) RETURNS boolean LANGUAGE plpgsql
SET enable_seqscan = off
SET jit = off
AS $$
DECLARE
    ignored text;
BEGIN
    IF p_durable THEN
        IF current_setting('synchronous_commit') = 'off' THEN
            ignored := set_config('synchronous_commit', 'local', true);
        END IF;
        ignored := idempotency_limit_silence_v1(p_lease);
    END IF;
    UPDATE idempotency_key_in_flight AS k SET
        operation = p_operation,
        parameters = p_parameters,
        steps = p_steps,
        recovery_point = p_recovery_point,
        -- Until the next recovery point, operators see since when it has been held, also after further attempts.
        held_reason = CASE WHEN k.recovery_point IS NOT DISTINCT FROM p_recovery_point THEN k.held_reason END,
        held_at = CASE WHEN k.recovery_point IS NOT DISTINCT FROM p_recovery_point THEN k.held_at END,
        sweep_after = NULL,
        stale_after = p_stale_after,
        lease_expires_at = clock_timestamp() + make_interval(secs => p_lease)
    WHERE k.id = p_id AND k.owner_token = p_token AND coalesce(jsonb_array_length(k.steps), 0) >= p_least_steps;
    RETURN FOUND;
EXCEPTION WHEN serialization_failure THEN
    IF current_setting('transaction_isolation') = 'serializable' THEN
        RAISE;  -- The conflict may be about the rows of the project.
    END IF;
    RETURN false;
END
$$;
