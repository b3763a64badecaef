-- The partitions of a table, with their bounds. A default partition has none, and an open end is given as a time that no
-- record reaches. The catalog keeps bounds as text, whose form depends on DateStyle. The settings of the function change
-- nothing for the transaction that calls it.
CREATE OR REPLACE FUNCTION idempotency_partitions_v1(p_parent regclass) RETURNS TABLE (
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
-- With the oid of the partition instead of 0, this would wait for its lock, and a request would wait for a pruner.
LEFT JOIN LATERAL regexp_match(
    pg_get_expr(c.relpartbound, 0), '^FOR VALUES FROM [(]''?([^'']+)''?[)] TO [(]''?([^'']+)''?[)]$'
) AS bounds ON true
WHERE i.inhparent = p_parent
$$;
