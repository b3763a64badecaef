-- Record the outcome and end the claim, in the transaction of the effect. An owner that has lost its lease has another
-- token than the row: it changes nothing, and must roll back.
CREATE OR REPLACE FUNCTION idempotency_seal_v1(
    p_id uuid,
    p_token uuid,
    p_status smallint,
    p_headers jsonb,
    p_body bytea,
    p_retention double precision,  -- seconds
    p_durable boolean,  -- COMMIT follows, and then the client gets its answer
    p_lease double precision,  -- seconds
    p_least_steps integer,  -- with fewer, the database has lost a phase that the owner has committed
    p_commits boolean DEFAULT false  -- COMMIT follows in the same message: raise if it must not run
) RETURNS text LANGUAGE plpgsql
SET enable_seqscan = off
SET jit = off
AS $$
DECLARE
    sealed_rows regclass := 'idempotency_key_sealed';  -- a variable: over a literal, the planner would look once
    sealing text;
    ignored text;
BEGIN
    IF p_durable THEN
        -- An answered request must survive a crash of the server. The operator decides about standbys.
        IF current_setting('synchronous_commit') = 'off' THEN
            ignored := set_config('synchronous_commit', 'local', true);
        END IF;
        IF NOT p_commits THEN
            -- Only COMMIT follows. An owner that never sends it would keep its row locked.
            ignored := idempotency_limit_silence_v1(p_lease);
        END IF;
    END IF;
    -- As in the claim, notice new partitions.
    ignored := pg_partition_root(sealed_rows);
    BEGIN
        UPDATE idempotency_key AS k SET
            state = 'sealed',
            lease_expires_at = NULL,
            sealed_at = clock_timestamp(),
            expires_at = clock_timestamp() + make_interval(secs => p_retention),
            response_status = p_status,
            response_headers = p_headers,
            response_body = p_body,
            -- Nobody needs these any more, and they may be personal data.
            parameters = NULL,
            steps = NULL,
            held_reason = NULL,
            held_at = NULL,
            sweep_after = NULL
        WHERE k.id = p_id AND k.state = 'in_flight' AND coalesce(jsonb_array_length(k.steps), 0) >= p_least_steps
            AND k.owner_token = p_token;
        sealing := CASE WHEN FOUND THEN 'sealed' ELSE 'lost' END;
    EXCEPTION
        WHEN check_violation THEN
            sealing := 'no_partition';
        WHEN serialization_failure THEN
            IF current_setting('transaction_isolation') = 'serializable' THEN
                RAISE;  -- The conflict may be about the rows of the project.
            END IF;
            -- Somebody else is just moving or changing the row.
            sealing := 'lost';
    END;
    IF p_commits AND sealing <> 'sealed' THEN
        RAISE EXCEPTION USING MESSAGE = 'not sealed: ' || sealing;
    END IF;
    RETURN sealing;
END
$$;
