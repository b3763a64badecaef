-- End this transaction if no statement comes for so long, unless the session ends it sooner, or if the host of its
-- owner has vanished. Return the id of the session.
CREATE OR REPLACE FUNCTION idempotency_limit_silence_v2(p_milliseconds text) RETURNS integer LANGUAGE plpgsql
AS $$
DECLARE
    ignored text;
BEGIN
    IF current_setting('idle_in_transaction_session_timeout') = '0' THEN
        ignored := set_config('idle_in_transaction_session_timeout', p_milliseconds, true);
    -- A branch of its own, so that most sessions never prepare these casts.
    ELSIF current_setting('idle_in_transaction_session_timeout')::interval > (p_milliseconds || 'ms')::interval THEN
        ignored := set_config('idle_in_transaction_session_timeout', p_milliseconds, true);
    END IF;
    -- The host of a slow owner answers these probes. One that has vanished loses its locks after 30 seconds.
    ignored := set_config('tcp_keepalives_idle', '15', true);
    ignored := set_config('tcp_keepalives_interval', '5', true);
    ignored := set_config('tcp_keepalives_count', '3', true);
    -- No probe is sent while an answer of the server is not acknowledged.
    ignored := set_config('tcp_user_timeout', '30000', true);
    RETURN pg_backend_pid();
END
$$;
