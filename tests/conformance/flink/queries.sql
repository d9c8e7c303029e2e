-- Each function and operator that `--to-flink` translates. The sources and events are those of crates/libs/sql/tests/engines/flink.
SELECT ok AND i > 0, ok OR i >= 7, NOT ok, ok IS NOT TRUE, ok IS FALSE, place IS NULL, s IS NOT NULL, i IS DISTINCT FROM 7, d = f, i != b, s < 'a',
  d <= 2.5, i IN (7, 0), i NOT IN (7, 25), s IN ('', 'Hello, World'), s = '  größe_%', d BETWEEN i AND 50, i * i * i * i * i + 1 BETWEEN 0 AND b
FROM things;
SELECT CASE WHEN ok THEN i ELSE d END, CASE i WHEN 7 THEN 'seven' WHEN 0 THEN 'no' END, IF(i > 0, 'it''s', 'größe 😀'), COALESCE(place.zip, b),
  COALESCE(s, '?'), IFNULL(i, -1), IFNULL(d, 0), NULLIF(i, 0), NULLIF(s, ''), GREATEST(i, place.zip), LEAST(d, b), LEAST(s, 'b'), place, list,
  place.city, list[2], CARDINALITY(list)
FROM things;
SELECT i + b, i - -1, i * b, i / 2, b / 3, MOD(i, 4), b % 3, -i, ABS(i), i + f, f / 4, d + 1, d - 0.0001, d * d, d * i, d / 3, 1 / d, 0.908 * i, -d, ABS(d),
  b / 7.0, ROUND(d, 2), ROUND(d), ROUND(i), FLOOR(d), CEIL(d), FLOOR(f), CEIL(i)
FROM things;
SELECT CAST(d AS INT), CAST(d AS DECIMAL(6, 2)), CAST(d AS DOUBLE), CAST(i AS BIGINT), CAST(i AS STRING), CAST(d AS STRING), CAST(ok AS STRING),
  CAST(t AS STRING), CAST(CAST(t AS DATE) AS STRING), CAST(CAST(t AS DATE) AS TIMESTAMP(3)), CAST(NULL AS INT), DATE '2026-01-31'
FROM things;
SELECT s || i, CONCAT(s, '!', place.city), CHAR_LENGTH(s), UPPER(s), LOWER(s), TRIM(s), SUBSTRING(s FROM 2 FOR 5), SUBSTRING(s, 10), STARTSWITH(s, 'a'),
  ENDSWITH(s, ''), s LIKE '%o%', s NOT LIKE 'a,%c', s LIKE '%.%', s LIKE ''
FROM things;
SELECT YEAR(t), MONTH(t), DAYOFMONTH(CAST(t AS DATE)), HOUR(t), MINUTE(t), SECOND(t), FLOOR(t TO MINUTE), FLOOR(t TO HOUR), FLOOR(t TO DAY),
  FLOOR(t TO MONTH), FLOOR(t TO YEAR), t + INTERVAL '120' MINUTE, CAST(t - INTERVAL '100.5' SECOND AS STRING), t + INTERVAL '500' MILLISECOND,
  t > TIMESTAMP '2023-01-31 00:00:00', TO_TIMESTAMP_LTZ(ABS(b), 3), TO_TIMESTAMP_LTZ(ABS(i), 0)
FROM things;
SELECT ok, COUNT(*), COUNT(DISTINCT s), SUM(i), AVG(i), AVG(b), SUM(d), AVG(d), MIN(s), MAX(t), MIN(f), SUM(d) / COUNT(*), SUM(d) * 1.19,
  SUM(i) FILTER (WHERE i > 0)
FROM things GROUP BY ok;

-- Sources: each notation of a time, types, metadata, computed columns, a prefix and partitions.
SELECT * FROM times;
SELECT window_start, COUNT(*), MAX(sent) FROM TUMBLE(TABLE shifted, DESCRIPTOR(ts), INTERVAL '1' HOUR) GROUP BY window_start, window_end;
SELECT * FROM parts;
SELECT * FROM prefixed;

-- Windows. An aggregate is refused unless its offset is a multiple of the distance between the ends of its windows.
SELECT window_start, window_end, window_time, item, COUNT(*), AVG(price), COUNT(DISTINCT qty) FILTER (WHERE id > 3)
FROM TUMBLE(TABLE bids, DESCRIPTOR(ts), INTERVAL '10' SECOND)
WHERE qty > 0 GROUP BY window_start, window_end, window_time, item HAVING SUM(id) > 2;
SELECT window_end, SUM(id) FROM HOP(TABLE bids, DESCRIPTOR(ts), INTERVAL '10' SECOND, INTERVAL '30' SECOND, INTERVAL '20' SECOND)
GROUP BY window_start, window_end;
SELECT window_end, MOD(id, 2), SUM(price * qty) FROM CUMULATE(TABLE bids, DESCRIPTOR(ts), INTERVAL '10' SECOND, INTERVAL '30' SECOND, INTERVAL '-40' SECOND)
GROUP BY window_start, window_end, MOD(id, 2);
SELECT item, SESSION_START(ts, INTERVAL '6' SECOND), MAX(ts) FROM bids WHERE qty > 0 GROUP BY item, SESSION(ts, INTERVAL '6' SECOND);
SELECT * FROM HOP(TABLE asks, DESCRIPTOR(ts), INTERVAL '10' SECOND, INTERVAL '15' SECOND, INTERVAL '13' SECOND);
SELECT * FROM CUMULATE(TABLE asks, DESCRIPTOR(ts), INTERVAL '10' SECOND, INTERVAL '30' SECOND, INTERVAL '4' SECOND);
WITH orders AS (SELECT id, ts FROM bids UNION ALL SELECT id, ts FROM asks),
  small AS (SELECT window_time AS ts, COUNT(*) AS n FROM TUMBLE(TABLE orders, DESCRIPTOR(ts), INTERVAL '5' SECOND) GROUP BY window_start, window_end, window_time)
SELECT window_end, MAX(n) FROM TUMBLE(TABLE small, DESCRIPTOR(ts), INTERVAL '20' SECOND) GROUP BY window_start, window_end;

-- Joins: by window, by interval and regular.
SELECT b.id, a.id, COALESCE(b.window_end, a.window_end)
FROM TUMBLE(TABLE bids, DESCRIPTOR(ts), INTERVAL '10' SECOND) b FULL JOIN TUMBLE(TABLE asks, DESCRIPTOR(ts), INTERVAL '10' SECOND) a
ON b.window_start = a.window_start AND b.window_end = a.window_end AND b.item = a.item AND b.qty > a.qty;
SELECT b.id, a.id, b.ts, a.ts FROM bids b LEFT JOIN asks a ON b.item = a.item AND a.ts > b.ts - INTERVAL '5' SECOND AND a.ts <= b.ts;
WITH pairs AS (SELECT a.id, b.ts FROM bids b JOIN asks a ON b.item = a.item AND a.ts BETWEEN b.ts AND b.ts + INTERVAL '200' SECOND)
SELECT window_end, SUM(id) FROM TUMBLE(TABLE pairs, DESCRIPTOR(ts), INTERVAL '10' SECOND) GROUP BY window_start, window_end;
SELECT * FROM (SELECT item, COUNT(*) AS n FROM bids GROUP BY item) b RIGHT JOIN (SELECT id, item FROM asks) a USING (item);

-- Top-N and DISTINCT.
SELECT window_end, id, qty, ROW_NUMBER() OVER (PARTITION BY window_start, window_end ORDER BY qty DESC NULLS FIRST, id) AS n
FROM TUMBLE(TABLE bids, DESCRIPTOR(ts), INTERVAL '10' SECOND) QUALIFY n <= 2;
SELECT item, id FROM bids QUALIFY ROW_NUMBER() OVER (PARTITION BY item ORDER BY qty, id) = 1;
SELECT window_end, id FROM TUMBLE(TABLE bids, DESCRIPTOR(ts), INTERVAL '10' SECOND, INTERVAL '-14' SECOND)
QUALIFY ROW_NUMBER() OVER (PARTITION BY window_start, window_end ORDER BY id DESC) = 1;
SELECT * FROM (SELECT id, price FROM bids ORDER BY price DESC, id LIMIT 1);
SELECT * FROM (SELECT id, price FROM bids ORDER BY price DESC, id LIMIT 3 OFFSET 1);
SELECT item FROM bids UNION SELECT item FROM asks;
SELECT item, qty FROM bids INTERSECT SELECT item, qty FROM asks;
SELECT item FROM bids INTERSECT ALL SELECT item FROM asks WHERE qty > 1;
SELECT item, qty + 1 FROM bids EXCEPT SELECT item, qty FROM asks;
SELECT item FROM bids EXCEPT ALL SELECT item FROM asks;
