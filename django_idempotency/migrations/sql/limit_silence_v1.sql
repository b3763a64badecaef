-- End this transaction if no statement comes for so long, unless the session ends it sooner. It is a function because
-- its plan is kept: planning an expression each time would take longer.
CREATE OR REPLACE FUNCTION idempotency_limit_silence_v1(p_seconds double precision) RETURNS text LANGUAGE plpgsql
AS $$
DECLARE
    present constant text := current_setting('idle_in_transaction_session_timeout');
BEGIN
    IF present = '0' OR present::interval > make_interval(secs => p_seconds) THEN
        RETURN set_config('idle_in_transaction_session_timeout', idempotency_milliseconds_v1(p_seconds), true);
    END IF;
    RETURN present;
END
$$;
