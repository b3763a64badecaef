-- A record without its body, as one JSON text. Most claims find none, and one empty column costs less than a dozen.
CREATE OR REPLACE FUNCTION idempotency_record_v2(k idempotency_key) RETURNS json LANGUAGE sql
AS $$
    SELECT json_build_object(
        'scope', k.scope,
        'key', k.key,
        'state', k.state,
        'mode', k.mode,
        'fingerprint', encode(k.fingerprint, 'hex'),
        'fingerprint_scheme', k.fingerprint_scheme,
        'owner_token', k.owner_token,
        'attempts', k.attempts,
        'lease_left', extract(epoch FROM k.lease_expires_at - clock_timestamp()),
        'age', extract(epoch FROM clock_timestamp() - k.claimed_at),
        'response_status', k.response_status,
        'response_headers', k.response_headers,
        'operation', k.operation,
        'parameters', k.parameters,
        'steps', k.steps,
        'held_reason', k.held_reason,
        'sweeps', k.sweeps,
        'sweep_after', k.sweep_after
    )
$$;
