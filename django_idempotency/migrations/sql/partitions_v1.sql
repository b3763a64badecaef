-- The partitions of a table, with their bounds. A default partition has none, and an open end is given as a time that no
-- record reaches. The catalog keeps bounds as text, whose form depends on DateStyle. The settings of the function change
-- nothing for the transaction that calls it.
CREATE OR REPLACE FUNCTION idempotency_partitions_v1(
    p_parent regclass,
    -- Wait two seconds for a locked partition, then fail. Otherwise, a caller that reads its size would wait for ever.
    p_wait boolean DEFAULT true
) RETURNS TABLE (
    partition oid,
    pending boolean,  -- it is being detached and takes no rows any more
    lower_bound timestamptz,
    upper_bound timestamptz
) LANGUAGE sql STABLE
SET datestyle = 'ISO'
SET lock_timeout = '2s'
AS $$
SELECT
    i.inhrelid,
    i.inhdetachpending,
    replace(bounds[1], 'MINVALUE', '-infinity')::timestamptz,
    replace(bounds[2], 'MAXVALUE', 'infinity')::timestamptz
FROM pg_inherits AS i
JOIN pg_class AS c ON c.oid = i.inhrelid
-- Null for a partition that somebody has dropped since this query began. OFFSET 0 keeps the planner from calling
-- pg_get_expr() twice, which could give two answers.
CROSS JOIN LATERAL (
    SELECT pg_get_expr(c.relpartbound, CASE WHEN p_wait THEN c.oid ELSE 0 END) OFFSET 0
) AS bound (expression)
LEFT JOIN LATERAL regexp_match(
    bound.expression, '^FOR VALUES FROM [(]''?([^'']+)''?[)] TO [(]''?([^'']+)''?[)]$'
) AS bounds ON true
WHERE i.inhparent = p_parent AND bound.expression IS NOT NULL
$$;
