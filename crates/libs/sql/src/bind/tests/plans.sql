-- Projections, filters and names.

SELECT * FROM a EMIT CHANGES;
--| Inserts [k, v, ts, note, p]
--|   Scan a [k, v, ts, note, p] watermark=[ts - 5s]

SELECT 1 + 1, 'x' AS `select`;
--| Final rows [EXPR$0, select]
--|   Project [2, 'x']
--|     Values rows=1

SELECT twice, o.customer.name, customer.tags[1] FROM orders o ORDER BY ts DESC, 1 NULLS LAST OFFSET 1 ROW FETCH NEXT 2 ROWS ONLY;
--| Final rows [twice, name, EXPR$2] order=[ts DESC, twice NULLS LAST] limit=2 offset=1
--|   Project [twice, customer.name, customer.tags[1], ts]
--|     Scan orders [amount, customer, ts, twice] watermark=[ts - 0ms]

WITH a (x, y) AS (SELECT v + 1, note FROM a WHERE k > 0) SELECT x * 2 FROM a WHERE x < 9;
--| Final rows [EXPR$0]
--|   Project [(v + 1) * 2]
--|     Filter [k > 0 AND v + 1 < 9]
--|       Scan a [k, v, ts] watermark=[ts - 5s]

WITH a AS (SELECT 1) SELECT v FROM wa;
--| Final rows [v]
--|   Project [v]
--|     Windows TUMBLE(ts, 10s)
--|       Project [v, ts]
--|         Scan a [v, ts] watermark=[ts - 5s]

SELECT k FROM ((SELECT k, v FROM a) UNION ALL SELECT k, w FROM b UNION ALL VALUES (1, NULL)) WHERE v > 2;
--| Final rows [k]
--|   Union
--|     Project [CAST(k AS BIGINT)]
--|       Filter [v > 2]
--|         Scan a [k, v, ts] watermark=[ts - 5s]
--|     Project [k]
--|       Filter [CAST(w AS BIGINT) > 2]
--|         Scan b [k, w, ts] watermark=[ts - 5s]
--|     Project [CAST(EXPR$0 AS BIGINT)]
--|       Filter [CAST(EXPR$1 AS BIGINT) > 2]
--|         Values rows=1

SELECT v FROM a ORDER BY ts EMIT CHANGES;
--| Inserts [v]
--|   Project [v]
--|     Over rows=unbounded order=[ts] calls=[ROW_NUMBER()]
--|       Project [v, ts]
--|         Scan a [v, ts] watermark=[ts - 5s]

SELECT v FROM a LIMIT 2 EMIT CHANGES;
--| Inserts [v]
--|   TopN limit=2
--|     Project [v]
--|       Scan a [v, ts] watermark=[ts - 5s]

-- Aggregates.

SELECT a.k % 2 + 1, SUM(v) / COUNT(1), COUNT(DISTINCT v) FILTER (WHERE note = 'x') FROM a
GROUP BY k % 2 HAVING COUNT(*) > 1 AND k % 2 = 0 ORDER BY SUM(v) DESC LIMIT 2 EMIT CHANGES;
--| Changes [EXPR$0, EXPR$1, EXPR$2]
--|   Project [k % 2 + 1, SUM(v) / COUNT(*), COUNT(DISTINCT v) FILTER (WHERE note = 'x')]
--|     TopN limit=2 order=[SUM(v) DESC]
--|       Project [k % 2 + 1, SUM(v) / COUNT(*), COUNT(DISTINCT v) FILTER (WHERE note = 'x'), SUM(v)]
--|         Filter [COUNT(*) > 1]
--|           Aggregate keys=[k % 2] calls=[SUM(v), COUNT(*), COUNT(DISTINCT v) FILTER (WHERE note = 'x')]
--|             Project [k % 2, v, note = 'x']
--|               Filter [k % 2 = 0]
--|                 Scan a [k, v, ts, note] watermark=[ts - 5s]

SELECT window_end, SUM(x) FROM (
  SELECT *, v * 2 AS x FROM TABLE(HOP(TABLE a, DESCRIPTOR(ts), INTERVAL '2' SECOND, INTERVAL '1' MINUTE)) WHERE k = 1
) GROUP BY window_start, window_end EMIT CHANGES;
--| Inserts [window_end, EXPR$1]
--|   Project [window_end, SUM(v * 2)]
--|     WindowAggregate HOP(ts, 2s, 1min) calls=[SUM(v * 2)]
--|       Project [ts, v * 2]
--|         Filter [k = 1]
--|           Scan a [k, v, ts] watermark=[ts - 5s]

SELECT DISTINCT window_start, window_end FROM CUMULATE(DATA => (SELECT ts FROM orders), TIMECOL => DESCRIPTOR(ts),
  SIZE => INTERVAL '1' DAY, STEP => INTERVAL '1' HOUR, `OFFSET` => INTERVAL '-2' HOUR) EMIT CHANGES;
--| Changes [window_start, window_end]
--|   Project [window_start, window_end]
--|     WindowAggregate CUMULATE(ts, 1h, 1d, -2h) lateness=[1min]
--|       Scan orders [ts] watermark=[ts - 0ms]

SELECT k, COUNT(*) FROM SESSION(TABLE a PARTITION BY k, DESCRIPTOR(ts), INTERVAL '2' SECOND) GROUP BY k, window_start, window_end;
--| Final rows [k, EXPR$1]
--|   Project [k, COUNT(*)]
--|     WindowAggregate SESSION(ts, 2s) keys=[k] calls=[COUNT(*)]
--|       Scan a [k, ts] watermark=[ts - 5s]

SELECT k, COUNT(*) FROM SESSION(TABLE a, DESCRIPTOR(ts), INTERVAL '2' SECOND) GROUP BY k, window_start, window_end;
--| Final rows [k, EXPR$1]
--|   Project [k, COUNT(*)]
--|     WindowAggregate TUMBLE(window_end - INTERVAL '0.001' SECOND, 1ms) keys=[k, window_start] calls=[COUNT(*)]
--|       Project [k, window_start, window_end - INTERVAL '0.001' SECOND]
--|         Windows SESSION(ts, 2s)
--|           Project [k, ts]
--|             Scan a [k, ts] watermark=[ts - 5s]

SELECT k, SESSION_END(ts, INTERVAL '2' SECOND), COUNT(*) FROM a GROUP BY SESSION(ts, INTERVAL '2' SECOND), k;
--| Final rows [k, EXPR$1, EXPR$2]
--|   Project [k, window_end, COUNT(*)]
--|     WindowAggregate SESSION(ts, 2s) keys=[k] calls=[COUNT(*)]
--|       Scan a [k, ts] watermark=[ts - 5s]

SELECT COUNT(*) FROM TUMBLE((SELECT *, PROCTIME() t FROM a), DESCRIPTOR(t), INTERVAL '1' DAY) GROUP BY window_start, window_end;
--| Final rows [EXPR$0]
--|   Project [COUNT(*)]
--|     WindowAggregate TUMBLE(PROCTIME(), 1d) calls=[COUNT(*)]
--|       LogTime
--|         Scan a [ts] watermark=[ts - 5s]

SELECT window_end, COUNT(*) FROM wa GROUP BY window_end EMIT CHANGES;
--| Changes [window_end, EXPR$1]
--|   Aggregate keys=[window_end] calls=[COUNT(*)]
--|     Windows TUMBLE(ts, 10s)
--|       Project [ts]
--|         Scan a [ts] watermark=[ts - 5s]

SELECT SUM(n) FROM TUMBLE(TABLE counts, DESCRIPTOR(t), INTERVAL '1' HOUR) GROUP BY window_start, window_end EMIT CHANGES;
--| Inserts [EXPR$0]
--|   Project [SUM(COUNT(*))]
--|     WindowAggregate TUMBLE(window_time, 1h) calls=[SUM(COUNT(*))]
--|       WindowAggregate TUMBLE(ts, 10s) keys=[k] calls=[COUNT(*)]
--|         Scan a [k, ts] watermark=[ts - 5s]

-- ROW_NUMBER and OVER.

SELECT v, n FROM ranked WHERE n <= 2 EMIT CHANGES;
--| Changes [v, n]
--|   Project [v, ROW_NUMBER()]
--|     TopN limit=2 partition=[k] order=[v DESC] numbered
--|       Project [k, v]
--|         Scan a [k, v, ts] watermark=[ts - 5s]

SELECT v, w FROM ranked r JOIN b ON r.k = b.k AND n < 4 EMIT CHANGES;
--| Changes [v, w]
--|   Project [v, w]
--|     Join inner keys=[l.CAST(k AS BIGINT) = r.k]
--|       Project [v, CAST(k AS BIGINT)]
--|         TopN limit=3 partition=[k] order=[v DESC]
--|           Project [k, v]
--|             Scan a [k, v, ts] watermark=[ts - 5s]
--|       Project [k, w]
--|         Scan b [k, w, ts] watermark=[ts - 5s]

SELECT k, ROW_NUMBER() OVER (PARTITION BY window_start, window_end ORDER BY COUNT(*) DESC) n FROM wa
GROUP BY k, window_start, window_end QUALIFY n = 1 EMIT CHANGES;
--| Inserts [k, n]
--|   Project [k, 1]
--|     WindowTopN limit=1 partition=[window_start, window_end] order=[COUNT(*) DESC]
--|       Project [k, COUNT(*), window_start, window_end]
--|         WindowAggregate TUMBLE(ts, 10s) keys=[k] calls=[COUNT(*)]
--|           Scan a [k, ts] watermark=[ts - 5s]

SELECT v FROM a QUALIFY ROW_NUMBER() OVER (PARTITION BY k ORDER BY ts) <= 2 EMIT CHANGES;
--| Changes [v]
--|   Project [v]
--|     TopN limit=2 partition=[k] order=[ts]
--|       Project [k, v, ts]
--|         Scan a [k, v, ts] watermark=[ts - 5s]

SELECT v FROM a QUALIFY ROW_NUMBER() OVER (PARTITION BY k ORDER BY p) = 1 EMIT CHANGES;
--| Inserts [v]
--|   Project [v]
--|     TopN limit=1 partition=[k] order=[p]
--|       Project [k, v, p]
--|         Scan a [k, v, ts, p] watermark=[ts - 5s]

SELECT ROW_NUMBER() OVER (ORDER BY p) FROM a EMIT CHANGES;
--| Inserts [EXPR$0]
--|   Project [ROW_NUMBER()]
--|     Over rows=unbounded order=[PROCTIME()] calls=[ROW_NUMBER()]
--|       Project [PROCTIME()]
--|         LogTime
--|           Scan a [ts] watermark=[ts - 5s]

SELECT LEAD(v, 2, 0) OVER w, LAG(v) OVER w, SUM(v) OVER (w ROWS 2 PRECEDING), MAX(v + 1) OVER (ORDER BY ts RANGE INTERVAL '1' HOUR PRECEDING)
FROM a WINDOW w AS (PARTITION BY k ORDER BY ts) EMIT CHANGES;
--| Inserts [EXPR$0, EXPR$1, EXPR$2, EXPR$3]
--|   Project [LEAD(v, 2), LAG(v, 1), SUM(v), MAX(v + 1)]
--|     Over rows=unbounded partition=[k] order=[ts] calls=[LEAD(v, 2), LAG(v, 1)]
--|       Project [k, v, ts, SUM(v), MAX(v + 1)]
--|         Over range=1h order=[ts] calls=[MAX(v + 1)]
--|           Over rows=2 partition=[k] order=[ts] calls=[SUM(v)]
--|             Project [k, v, ts, v + 1]
--|               Scan a [k, v, ts] watermark=[ts - 5s]

-- Joins.

SELECT a.k, b.k FROM a LEFT JOIN b ON v = w + 1 AND w > 0 AND v > 1 WHERE note = 'x' EMIT CHANGES;
--| Changes [k, k0]
--|   Project [k, k]
--|     Join left keys=[l.v = r.CAST(w + 1 AS BIGINT)] condition=[l.v > 1]
--|       Project [k, v]
--|         Filter [note = 'x']
--|           Scan a [k, v, ts, note] watermark=[ts - 5s]
--|       Project [k, CAST(w + 1 AS BIGINT)]
--|         Filter [w > 0]
--|           Scan b [k, w, ts] watermark=[ts - 5s]

SELECT x.v FROM a x, b y, a z WHERE x.v = y.k AND y.k = z.v AND y.ts BETWEEN x.ts AND x.ts + INTERVAL '1' HOUR
  AND z.ts > y.ts - INTERVAL '1' SECOND AND z.ts <= y.ts EMIT CHANGES;
--| Inserts [v]
--|   Project [v]
--|     IntervalJoin inner keys=[l.k = r.v] time=[-999ms <= r.ts - l.ts <= 0ms]
--|       Project [v, k, ts]
--|         IntervalJoin inner keys=[l.v = r.k] time=[0ms <= r.ts - l.ts <= 1h]
--|           Project [v, ts]
--|             Scan a [v, ts] watermark=[ts - 5s]
--|           Project [k, ts]
--|             Scan b [k, ts] watermark=[ts - 5s]
--|       Project [v, ts] (shared)

SELECT v, w FROM ((SELECT * FROM a) x FULL JOIN b y ON x.p BETWEEN y.p AND y.p + INTERVAL '2' SECOND) EMIT CHANGES;
--| Inserts [v, w]
--|   Project [v, w]
--|     IntervalJoin full time=[-2s <= r.PROCTIME() - l.PROCTIME() <= 0ms]
--|       Project [v, PROCTIME()]
--|         LogTime
--|           Scan a [v, ts] watermark=[ts - 5s]
--|       Project [w, PROCTIME()]
--|         LogTime
--|           Scan b [w, ts] watermark=[ts - 5s]

SELECT v, w FROM wa JOIN wb USING (k, window_start, window_end) EMIT CHANGES;
--| Inserts [v, w]
--|   Project [v, w]
--|     WindowJoin inner keys=[l.CAST(k AS BIGINT) = r.k, l.window_start = r.window_start] time=[r.window_end = l.window_end]
--|       Project [v, window_start, window_end, CAST(k AS BIGINT)]
--|         Windows TUMBLE(ts, 10s)
--|           Project [k, v, ts]
--|             Scan a [k, v, ts] watermark=[ts - 5s]
--|       Project [k, w, window_start, window_end]
--|         Windows TUMBLE(ts, 10s)
--|           Project [k, w, ts]
--|             Scan b [k, w, ts] watermark=[ts - 5s]

SELECT k FROM counts c JOIN (SELECT MAX(n) top, s, e FROM counts GROUP BY s, e) m ON c.s = m.s AND c.e = m.e AND n >= top EMIT CHANGES;
--| Inserts [k]
--|   Project [k]
--|     WindowJoin inner keys=[l.window_start = r.window_start] time=[r.window_end = l.window_end] condition=[l.COUNT(*) >= r.MAX(COUNT(*))]
--|       Project [k, COUNT(*), window_start, window_end]
--|         WindowAggregate TUMBLE(ts, 10s) keys=[k] calls=[COUNT(*)]
--|           Scan a [k, ts] watermark=[ts - 5s]
--|       Project [window_start, MAX(COUNT(*)), window_end]
--|         WindowAggregate TUMBLE(window_end - INTERVAL '0.001' SECOND, 1ms) keys=[window_start] calls=[MAX(COUNT(*))]
--|           Project [window_start, COUNT(*), window_end - INTERVAL '0.001' SECOND]
--|             WindowAggregate TUMBLE(ts, 10s) keys=[k] calls=[COUNT(*)] (shared)

SELECT k FROM a JOIN (SELECT MAX(v) top, window_end e FROM wa GROUP BY window_start, window_end) ON v = top
WHERE ts BETWEEN e - INTERVAL '10' SECOND AND e EMIT CHANGES;
--| Inserts [k]
--|   Project [k]
--|     IntervalJoin inner keys=[l.v = r.MAX(v)] time=[0ms <= r.window_end - l.ts <= 10s]
--|       Project [k, v, ts]
--|         Scan a [k, v, ts] watermark=[ts - 5s]
--|       Project [MAX(v), window_end]
--|         WindowAggregate TUMBLE(ts, 10s) calls=[MAX(v)]
--|           Scan a [k, v, ts] watermark=[ts - 5s] (shared)

SELECT v FROM b x JOIN newest FOR SYSTEM_TIME AS OF x.ts y ON x.k = y.k AND v = w WHERE v > 1 AND w > 2 EMIT CHANGES;
--| Inserts [v]
--|   Project [v]
--|     TemporalJoin inner keys=[l.k = r.CAST(k AS BIGINT)] time=[r.ts <= l.ts] condition=[r.v = l.w AND r.v > 1]
--|       Project [k, w, ts]
--|         Filter [w > 2]
--|           Scan b [k, w, ts] watermark=[ts - 5s]
--|       Project [v, ts, CAST(k AS BIGINT)]
--|         Scan a [k, v, ts] watermark=[ts - 5s]

CREATE QUERY q AS INSERT INTO STREAM x SELECT w FROM a LEFT JOIN b FOR SYSTEM_TIME AS OF PROCTIME() ON v = b.k;
--| Inserts [w]
--|   Project [w]
--|     TemporalJoin left keys=[l.v = r.k] time=[latest]
--|       Project [v]
--|         Scan a [v, ts] watermark=[ts - 5s]
--|       Project [k, w]
--|         Scan b [k, w, ts] watermark=[ts - 5s]

-- Subqueries, UNNEST, grouping sets and ranks.

SELECT v FROM a WHERE k IN (SELECT k FROM b WHERE w > 0) EMIT CHANGES;
--| Inserts [v]
--|   Project [v]
--|     Join semi keys=[l.CAST(k AS BIGINT) = r.k]
--|       Project [v, CAST(k AS BIGINT)]
--|         Scan a [k, v, ts] watermark=[ts - 5s]
--|       Project [k]
--|         Filter [w > 0]
--|           Scan b [k, w, ts] watermark=[ts - 5s]
SELECT v FROM a WHERE k NOT IN (SELECT w FROM b) EMIT CHANGES;
--| Changes [v]
--|   Project [v]
--|     Join anti condition=[l.k IS NULL OR r.w IS NULL]
--|       Project [k, v]
--|         Join anti keys=[l.k = r.w]
--|           Project [k, v]
--|             Scan a [k, v, ts] watermark=[ts - 5s]
--|           Project [w]
--|             Scan b [w, ts] watermark=[ts - 5s]
--|       Project [w IS NULL]
--|         Scan b [w, ts] watermark=[ts - 5s] (shared)
SELECT v FROM wa WHERE NOT EXISTS (SELECT * FROM wb
  WHERE wb.k = wa.k AND wb.window_start = wa.window_start AND wb.window_end = wa.window_end) EMIT CHANGES;
--| Inserts [v]
--|   Project [v]
--|     WindowJoin anti keys=[l.CAST(k AS BIGINT) = r.k, l.window_start = r.window_start] time=[r.window_end = l.window_end]
--|       Project [v, window_start, window_end, CAST(k AS BIGINT)]
--|         Windows TUMBLE(ts, 10s)
--|           Project [k, v, ts]
--|             Scan a [k, v, ts] watermark=[ts - 5s]
--|       Project [k, window_start, window_end]
--|         Windows TUMBLE(ts, 10s)
--|           Project [k, ts]
--|             Scan b [k, ts] watermark=[ts - 5s]
SELECT v, (SELECT COUNT(*) FROM b WHERE w = a.k) FROM a EMIT CHANGES;
--| Changes [v, EXPR$1]
--|   Project [v, COALESCE(COUNT(*), 0)]
--|     Join left keys=[l.ARRAY[k] = r.ARRAY[k]]
--|       Project [v, ARRAY[k]]
--|         Scan a [k, v, ts] watermark=[ts - 5s]
--|       Project [COALESCE(COUNT(*), 0), ARRAY[k]]
--|         Join left keys=[l.k = r.w]
--|           Aggregate keys=[k]
--|             Scan a [k, v, ts] watermark=[ts - 5s] (shared)
--|           Aggregate keys=[w] calls=[COUNT(*)]
--|             Scan b [w, ts] watermark=[ts - 5s]
SELECT v, w FROM a, LATERAL (SELECT w FROM b WHERE w < v ORDER BY w DESC LIMIT 2) EMIT CHANGES;
--| Changes [v, w]
--|   Project [v, w]
--|     Join inner keys=[l.ARRAY[v] = r.ARRAY[v]]
--|       Project [v, ARRAY[v]]
--|         Scan a [v, ts] watermark=[ts - 5s]
--|       Project [w, ARRAY[v]]
--|         TopN limit=2 partition=[v] order=[w DESC]
--|           Join inner condition=[l.w < r.v]
--|             Project [w]
--|               Scan b [w, ts] watermark=[ts - 5s]
--|             Aggregate keys=[v]
--|               Scan a [v, ts] watermark=[ts - 5s] (shared)
SELECT tag, amount FROM orders, UNNEST(customer.tags) AS tag EMIT CHANGES;
--| Inserts [tag, amount]
--|   Project [UNNEST(customer.tags), amount]
--|     Unnest [customer.tags]
--|       Project [amount, customer.tags]
--|         Scan orders [amount, customer, ts] watermark=[ts - 0ms]
SELECT k, SUM(v) FROM wa GROUP BY window_start, window_end, ROLLUP (k) EMIT CHANGES;
--| Inserts [k, EXPR$1]
--|   Project [IF(ARRAY[TRUE, FALSE][UNNEST(ARRAY[1, 2])], k, NULL), SUM(v)]
--|     WindowAggregate TUMBLE(ts, 10s) keys=[IF(ARRAY[TRUE, FALSE][UNNEST(ARRAY[1, 2])], k, NULL), UNNEST(ARRAY[1, 2])] calls=[SUM(v)]
--|       Project [ts, v, UNNEST(ARRAY[1, 2]), IF(ARRAY[TRUE, FALSE][UNNEST(ARRAY[1, 2])], k, NULL)]
--|         Unnest [ARRAY[1, 2]]
--|           Project [ts, k, v, ARRAY[1, 2]]
--|             Scan a [k, v, ts] watermark=[ts - 5s]
SELECT k, v FROM a QUALIFY RANK() OVER (PARTITION BY k ORDER BY v DESC) <= 3 EMIT CHANGES;
--| Changes [k, v]
--|   Project [k, v]
--|     Analytic limit=3 partition=[k] order=[v DESC] calls=[RANK()]
--|       Project [k, v]
--|         Scan a [k, v, ts] watermark=[ts - 5s]
SELECT k FROM a ORDER BY ts, v DESC EMIT CHANGES;
--| Inserts [k]
--|   Project [k]
--|     Over rows=unbounded order=[ts, v DESC] calls=[ROW_NUMBER()]
--|       Project [k, v, ts]
--|         Scan a [k, v, ts] watermark=[ts - 5s]
SELECT COUNT(*) FROM TUMBLE(TABLE newest, DESCRIPTOR(ts), INTERVAL '1' DAY) GROUP BY window_start, window_end;
--| Final rows [EXPR$0]
--|   Project [COUNT(*)]
--|     WindowAggregate TUMBLE(ts, 1d) calls=[COUNT(*)]
--|       Settle time=[ts]
--|         Project [ts]
--|           Filter [ts IS NOT NULL]
--|             TopN limit=1 partition=[k] order=[ts DESC]
--|               Project [k, ts]
--|                 Scan a [k, ts] watermark=[ts - 5s]
SELECT b.w, a.v FROM b JOIN a FOR SYSTEM_TIME AS OF b.p ON a.k = b.w EMIT CHANGES;
--| Inserts [w, v]
--|   Project [w, v]
--|     LookupJoin inner keys=[l.w = r.k]
--|       Project [w]
--|         Scan b [w, ts] watermark=[ts - 5s]
--|       Project [k, v]
--|         Scan a [k, v, ts] watermark=[ts - 5s]

-- The clauses of the JSON functions, and other forms with keywords.
SELECT JSON_VALUE(CHR(k), 'lax $.a[0]' RETURNING INT DEFAULT v ON EMPTY ERROR ON ERROR), JSON_EXISTS(CHR(k), '$[?(@.b > 1)]' TRUE ON ERROR),
  JSON_QUERY(CHR(k), '$..a' WITH ARRAY WRAPPER), JSON_OBJECT(KEY 'a' VALUE JSON_ARRAY(v NULL ON NULL) ABSENT ON NULL)
FROM a WHERE (v, k) = (1, 2) AND v BETWEEN SYMMETRIC 2 AND MAP[k, v][3] AND (ts, INTERVAL '1' DAY) OVERLAPS (ts, ts);
--| Final rows [EXPR$0, EXPR$1, EXPR$2, EXPR$3]
--|   Project [JSON_VALUE(CHR(k), 'lax $.a[0]' RETURNING INT DEFAULT CAST(v AS INT) ON EMPTY ERROR ON ERROR) AS $0, JSON_EXISTS(CHR(k), '$[?(@.b > 1)]' TRUE ON ERROR), JSON_QUERY(CHR(k), '$..a' RETURNING STRING WITH WRAPPER NULL ON EMPTY NULL ON ERROR) AS $2, JSON_OBJECT('a' VALUE JSON_ARRAY(v NULL ON NULL) FORMAT JSON ABSENT ON NULL) AS $3]
--|     Filter [v = 1 AND k = 2 AND (v BETWEEN SYMMETRIC 2 AND MAP[k, v][3] AND (ts, INTERVAL '1' DAY) OVERLAPS (ts, ts))]
--|       Scan a [k, v, ts] watermark=[ts - 5s]
