-- Syntax.

SELCT 1;
--| line 1, column 1: expected EXPLAIN, CREATE, INSERT, DROP, SHOW, DESCRIBE, PAUSE, RESUME, WITH, VALUES or SELECT, found `SELCT`; did you mean `SELECT`?
SELECT k FORM a;
--| line 1, column 15: expected `,`, FROM, WHERE, GROUP BY, HAVING, QUALIFY, UNION, ORDER BY, LIMIT, EMIT or the end of the statement, found `a` after `FORM`; did you mean `FROM`?
SELECT * FROM a WHER k = 1;
--| line 1, column 22: expected `,`, JOIN, WHERE, GROUP BY, HAVING, QUALIFY, UNION, ORDER BY, LIMIT, EMIT or the end of the statement, found `k` after `WHER`; did you mean `WHERE`?
SELECT * FROM (
  SELECT 'é', FROM a);
--| line 2, column 15: expected an expression, found `FROM`
SELECT k +;
--| line 1, column 11: expected an expression, found the end of the statement
SELECT CASE WHEN k THEN 1 FROM a;
--| line 1, column 27: expected END, found `FROM`
SELECT "k" FROM a;
--| line 1, column 8: expected a 'string' or a `name`, found double quotes
DESCRIBE shop/orders;
--| line 1, column 14: expected the end of the statement, found `/`; write a name with a slash in backticks
SELECT * FROM a JOIN b;
--| line 1, column 23: expected ON or USING, found the end of the statement
CREATE TABLE t (k INT);
--| line 1, column 1: CREATE TABLE is not supported; use CREATE SOURCE name (...) FROM STREAM 'stream' to read, and INSERT INTO STREAM to write
EXPLAIN SHOW VIEWS;
--| line 1, column 9: expected SELECT or INSERT after EXPLAIN
SELECT * FROM shop.orders;
--| line 1, column 15: catalogs and databases are not supported; write the last name alone, or the whole name in backticks
SELECT * FROM a, LATERAL TABLE(rates(ts));
--| line 1, column 32: the table function `rates` is not supported; use TUMBLE, HOP, CUMULATE, SESSION or UNNEST, and FOR SYSTEM_TIME AS OF for a temporal table
TABLE a;
--| line 1, column 1: TABLE as a query is not supported; use SELECT * FROM
SELECT SUM(v) OVER (ORDER BY ts ROWS BETWEEN 1 PRECEDING AND CURRENT ROW EXCLUDE CURRENT ROW) FROM a;
--| line 1, column 74: EXCLUDE CURRENT ROW is not supported here; end the frame at 1 PRECEDING, or subtract the row's value
SELECT SUM(v) OVER w FROM a WINDOW w AS (ORDER BY ts ROWS 1 PRECEDING EXCLUDE GROUP);
--| line 1, column 71: EXCLUDE GROUP is not supported here; end the frame at 1 PRECEDING, or subtract the row's value
CREATE SOURCE s (k INT, UNIQUE (k)) FROM STREAM s;
--| line 1, column 25: UNIQUE is not supported here; a source enforces only NOT NULL; use WHERE
CREATE SOURCE s (k INT DEFAULT 1) FROM STREAM s;
--| line 1, column 24: DEFAULT is not supported here; use COALESCE
CREATE SOURCE s (k INT) WITH ('connector' = 'kafka');
--| line 1, column 25: a connector is not supported; write FROM STREAM 'stream' before WITH
INSERT INTO c.d.v SELECT 1;
--| line 1, column 13: catalogs and databases are not supported; write the last name alone, or the whole name in backticks
EXPLAIN CHANGELOG_MODE SELECT 1;
--| line 1, column 9: CHANGELOG_MODE is not supported here; use EXPLAIN alone
SELECT k FROM a GROUP BY DISTINCT ROLLUP (k);
--| line 1, column 17: GROUP BY DISTINCT is not supported here; list the keys, or each of the GROUPING SETS once
SELECT * FROM a PIVOT (SUM(v) FOR k IN (1, 2));
--| line 1, column 17: PIVOT is not supported here; use aggregates with FILTER
SELECT * FROM a CROSS APPLY (SELECT 1);
--| line 1, column 17: CROSS APPLY is not supported here; use CROSS JOIN LATERAL or LEFT JOIN LATERAL
SELECT * FROM a JOIN b JOIN orders ON TRUE ON TRUE;
--| line 1, column 24: a JOIN before the ON of another is not supported; add that ON, or put the inner join in parentheses
SELECT k FROM a LIMIT 1, 2;
--| line 1, column 24: LIMIT with two numbers is not supported; use LIMIT n OFFSET m
SELECT * FROM a JOIN b USING (k) AS j;
--| line 1, column 34: an alias after USING is not supported; name its columns alone
SELECT * FROM TABLE(SESSION(TABLE a PARTITION BY k, v, DESCRIPTOR(ts), INTERVAL '1' DAY));
--| line 1, column 51: PARTITION BY needs parentheses around several columns
SELECT * FROM TABLE(SESSION(TABLE a PARTITION BY k ORDER BY ts, DESCRIPTOR(ts), INTERVAL '1' DAY));
--| line 1, column 52: ORDER BY of a table argument is not supported; leave it out
SELECT MULTISET[1, 2];
--| line 1, column 8: MULTISET is not supported here; use an ARRAY and its functions
SELECT JSON_ARRAYAGG(v ORDER BY k) FROM a;
--| line 1, column 24: ORDER BY in a JSON aggregate is not supported; use JSON_STRING(ARRAY_AGG(x ORDER BY ...))
SELECT UPPER(x => note) FROM a;
--| line 1, column 16: => is not supported here; give the arguments by position
SELECT SUBSTRING(note SIMILAR 'a' ESCAPE '#') FROM a;
--| line 1, column 23: SIMILAR ... ESCAPE is not supported here; use REGEXP_EXTRACT
SELECT RANK(1) WITHIN GROUP (ORDER BY k) FROM a;
--| line 1, column 8: RANK with WITHIN GROUP is not supported; use COUNT with FILTER

-- Names and types.

SELECT amuont FROM orders;
--| line 1, column 8: unknown column `amuont`; did you mean `amount`?
SELECT customer.Name FROM orders;
--| line 1, column 17: unknown field `Name`; did you mean `name`?
SELECT x FROM a;
--| line 1, column 8: unknown column `x`; expected one of `k`, `v`, `ts`, `note`, `p`
SELECT c.k FROM a;
--| line 1, column 8: unknown table or column `c`; expected one of `a`, `k`, `v`, `ts`, `note`, `p`
SELECT * FROM ordrs;
--| line 1, column 15: unknown source or view `ordrs`; did you mean `orders`?
SELECT k FROM a, b;
--| line 1, column 8: the column `k` is ambiguous; write `a.k` or `b.k`
SELECT * FROM a, a;
--| line 1, column 18: FROM has two tables named `a`; use an alias
SELECT * FROM a t (x, y);
--| line 1, column 20: expected 5 column names, found 2
SELECT CONUT(*) FROM a;
--| line 1, column 8: unknown function `CONUT`; did you mean `COUNT`? User-defined functions are not supported
SELECT SUM(note) FROM a;
--| line 1, column 8: SUM takes a number, found STRING
SELECT * FROM a WHERE v;
--| line 1, column 23: expected a BOOLEAN condition, found BIGINT
SELECT k FROM a UNION SELECT note FROM a;
--| line 1, column 23: expected INT in column 1, found STRING
VALUES (1, 2), (3);
--| line 1, column 16: expected 2 columns, found 1
VALUES 1 / 0;
--| line 1, column 8: division by zero
SELECT SUM(v) + v FROM a GROUP BY k;
--| line 1, column 17: `v` must be in GROUP BY or inside an aggregate
SELECT k FROM a WHERE COUNT(*) > 1;
--| line 1, column 23: COUNT is not allowed here, only in the select list, HAVING and ORDER BY, outside of other aggregates; use a subquery
SELECT SUM(MAX(v)) FROM a;
--| line 1, column 12: MAX is not allowed here, only in the select list, HAVING and ORDER BY, outside of other aggregates; use a subquery
SELECT k FROM a GROUP BY 2;
--| line 1, column 26: expected a column number from 1 to 1
SELECT *, k FROM a GROUP BY 2;
--| line 1, column 29: GROUP BY cannot count the columns of `*`; name the column
SELECT GROUPING(v) FROM a GROUP BY ROLLUP (k);
--| line 1, column 17: the arguments of GROUPING must be keys of GROUP BY
SELECT (SELECT k, w FROM b) FROM a;
--| line 1, column 9: expected one column in a scalar subquery, found 2
SELECT k IN (SELECT k, w FROM b) FROM a;
--| line 1, column 14: the subquery has 2 columns; select one, or use IN with a ROW of as many
SELECT (SELECT MAX(w) FROM b WHERE w = v) FROM a GROUP BY k;
--| line 1, column 9: `v` must be in GROUP BY or inside an aggregate
SELECT (SELECT w FORM b) FROM a;
--| line 1, column 23: expected `,`, FROM, WHERE, GROUP BY, HAVING, QUALIFY, UNION, ORDER BY, LIMIT or `)`, found `b` after `FORM`; did you mean `FROM`?
SELECT PERCENTILE(v, 1.5) FROM a;
--| line 1, column 8: expected a fraction from 0 to 1
SELECT k FROM a ORDER BY 2;
--| line 1, column 26: expected a column number from 1 to 1
SELECT DISTINCT k FROM a ORDER BY v;
--| line 1, column 35: with DISTINCT, ORDER BY can use only what is selected

-- Clauses that are not supported are never ignored.

SELECT * FROM a JOIN b ON a.k IN (SELECT k FROM b);
--| line 1, column 35: a subquery is not supported here; use it in the select list, WHERE or HAVING
SELECT * FROM a ORDER BY (SELECT MAX(k) FROM b);
--| line 1, column 27: a subquery is not supported here; use it in the select list, WHERE or HAVING
SELECT * FROM a WHERE EXISTS (SELECT * FROM (SELECT * FROM b WHERE w = a.v));
--| line 1, column 72: `a` of the enclosing query is not supported in FROM, WITH or a set operation of a subquery; use it in the subquery's WHERE, or write a join
SELECT * FROM a TABLESAMPLE BERNOULLI(10);
--| line 1, column 17: TABLESAMPLE is not supported; filter by MOD(position, 100)
SELECT * FROM a RIGHT JOIN LATERAL (SELECT w FROM b WHERE w = v) ON TRUE;
--| line 1, column 28: this join with LATERAL is not supported; use JOIN or LEFT JOIN
SELECT * FROM orders LEFT JOIN UNNEST(customer.tags) AS t (tag) ON tag = 'a';
--| line 1, column 32: LEFT JOIN UNNEST with a condition is not supported; use ON TRUE, and the condition in WHERE or CASE
SELECT * FROM a ANTI JOIN b USING (k);
--| line 1, column 17: ANTI joins are not supported; use EXISTS, NOT EXISTS, LATERAL or FOR SYSTEM_TIME AS OF
SELECT * FROM a, UNNEST(k);
--| line 1, column 25: UNNEST takes an ARRAY or a MAP, found INT
SELECT k FROM a GROUP BY CUBE (k, k, k, k, k, k, k, k, k);
--| line 1, column 58: GROUP BY has more than 256 grouping sets, or 8192 keys in all of them
SELECT k FROM a FETCH FIRST 1 ROW WITH TIES;
--| line 1, column 35: WITH TIES is not supported here; use QUALIFY RANK() OVER (ORDER BY ...) <= n
SELECT SUM(v ORDER BY k) FROM a;
--| line 1, column 8: SUM does not support ORDER BY
SELECT SUM(v) FILTER ( FROM a;
--| line 1, column 22: expected `,`, FROM, WHERE, GROUP BY, HAVING, QUALIFY, UNION, ORDER BY, LIMIT, EMIT or the end of the statement, found `(`
SELECT SUM(k, v) FROM a;
--| line 1, column 8: expected SUM(value)
SELECT SUM(k) IGNORE NULLS FROM a;
--| line 1, column 8: SUM does not support IGNORE NULLS or RESPECT NULLS
SELECT LAG(v) IGNORE NULLS OVER (ORDER BY ts) FROM a;
--| line 1, column 8: LAG does not support IGNORE NULLS
SELECT NTH_VALUE(k, 2) OVER (ORDER BY v) FROM a;
--| line 1, column 8: NTH_VALUE is not supported before OVER; use an aggregate or one of ROW_NUMBER, RANK, DENSE_RANK, PERCENT_RANK, CUME_DIST, NTILE, LAG, LEAD
SELECT SUM(v) OVER (ORDER BY k ROWS BETWEEN 1 FOLLOWING AND CURRENT ROW) FROM a;
--| line 1, column 8: the frame ends before it starts
SELECT SUM(v) OVER (ORDER BY note RANGE 1 PRECEDING) FROM a;
--| line 1, column 8: RANGE with an offset needs one sort key: a number, a DATE or a TIMESTAMP(3)
SELECT SUM(v) OVER (ORDER BY ts ROWS BETWEEN 1 PRECEDING AND 1 FOLLOWING) FROM a EMIT CHANGES;
--| line 1, column 8: in a continuous query, OVER needs ORDER BY a time attribute, ascending, and ROWS or RANGE that end at the current row; or else both bounds of a window in PARTITION BY
SELECT k FROM a ORDER BY k EMIT CHANGES;
--| line 1, column 26: in a continuous query, ORDER BY needs a LIMIT, unless it begins with a time attribute, ascending
SELECT JSON_OBJECT('k' VALUE CASE WHEN k = 1 THEN JSON_ARRAY(1) END) FROM a;
--| line 1, column 30: a JSON constructor in CASE, IF or COALESCE is not supported as a JSON value; add FORMAT JSON to nest it, or CAST it AS STRING to quote it
SELECT UPPER(JSON_ARRAY(COALESCE(note, JSON_OBJECT()))) FROM a;
--| line 1, column 25: a JSON constructor in CASE, IF or COALESCE is not supported as a JSON value; add FORMAT JSON to nest it, or CAST it AS STRING to quote it
SELECT (SELECT SUM((SELECT a.v)) FROM b) FROM a;
--| line 1, column 16: SUM of only the enclosing query's columns is not supported in a subquery; compute it in a subquery in FROM, and use its alias
SELECT (SELECT SUM(a.v)) FROM a;
--| line 1, column 16: SUM of only the enclosing query's columns is not supported in a subquery; compute it in a subquery in FROM, and use its alias
SELECT k FROM a GROUP BY k HAVING EXISTS (SELECT * FROM b WHERE w = MAX(a.v));
--| line 1, column 69: MAX of only the enclosing query's columns is not supported in a subquery; compute it in a subquery in FROM, and use its alias
SELECT (k, v) < ANY (SELECT (k, w) FROM b) FROM a;
--| line 1, column 22: ANY and ALL are not supported for rows; use IN, NOT IN or EXISTS
SELECT * FROM a MATCH_RECOGNIZE (ORDER BY ts MEASURES FIRST_VALUE(A.v) AS f PATTERN (A));
--| line 1, column 55: FIRST_VALUE in MATCH_RECOGNIZE is not supported; use FIRST, LAST, or UNNEST of an ARRAY_AGG

-- Time.

SELECT * FROM ranked EMIT CHANGES;
--| line 1, column 15: in a continuous query, ROW_NUMBER needs a limit such as `<= 10`, in QUALIFY or in the WHERE of the next query, unless its order begins with a time attribute, ascending
SELECT SUM(v) OVER (ORDER BY k) FROM a EMIT CHANGES;
--| line 1, column 8: in a continuous query, ORDER BY in OVER needs a time attribute: a column with a WATERMARK, window_time or PROCTIME()
SELECT * FROM TUMBLE(a, DESCRIPTOR(ts), INTERVAL '1' DAY);
--| line 1, column 22: expected TABLE, found `a`; write TUMBLE(TABLE name, DESCRIPTOR(column), INTERVAL '1' HOUR)
SELECT * FROM HOP(TABLE a, DESCRIPTOR(ts), INTERVAL '1' DAY);
--| line 1, column 15: an argument is missing; HOP takes DATA, TIMECOL, SLIDE, SIZE, OFFSET, ZONE
SELECT * FROM TUMBLE(TABLE a, DESCRIPTOR(ts), INTERVAL '1' DAY, ZONE => 'Berlin');
--| line 1, column 73: unknown time zone "Berlin"; use a name such as 'Europe/Berlin', or '+01:00'
SELECT * FROM HOP(TABLE a, DESCRIPTOR(ts), INTERVAL '1' SECOND, INTERVAL '1' DAY);
--| line 1, column 15: a row would be in more than 10000 windows
SELECT * FROM CUMULATE(TABLE a, DESCRIPTOR(ts), INTERVAL '7' HOUR, INTERVAL '1' DAY);
--| line 1, column 77: expected a size that is a multiple of the step
SELECT * FROM TUMBLE(TABLE a, DESCRIPTOR(ts), INTERVAL '0' DAY);
--| line 1, column 56: expected a positive interval
SELECT * FROM TUMBLE(TABLE newest, DESCRIPTOR(ts), INTERVAL '1' DAY) EMIT CHANGES;
--| line 1, column 47: a window needs an input that only inserts, but this one updates
SELECT * FROM TUMBLE((SELECT a.ts FROM a, b), DESCRIPTOR(ts), INTERVAL '1' DAY) EMIT CHANGES;
--| line 1, column 58: a window needs a time attribute: a column with a WATERMARK, window_time or PROCTIME(); such a column becomes a plain timestamp after a computation, a regular join, GROUP BY or LEAD, and beside PROCTIME()
SELECT TUMBLE_END(ts, INTERVAL '2' DAY) FROM a GROUP BY TUMBLE(ts, INTERVAL '1' DAY);
--| line 1, column 8: expected the same window in GROUP BY
SELECT * FROM b JOIN a FOR SYSTEM_TIME AS OF b.ts USING (k);
--| line 1, column 22: expected a source with a PRIMARY KEY, or a view that keeps the latest row of each key with ROW_NUMBER
SELECT * FROM a JOIN b FOR SYSTEM_TIME AS OF a.ts ON v = w;
--| line 1, column 22: expected an equation with the primary key `k` in ON

-- Sources.

CREATE SOURCE s (k INT, k INT) FROM STREAM s;
--| line 1, column 25: the column `k` is declared twice
CREATE SOURCE s (k INT METADATA FROM 'position') FROM STREAM s;
--| line 1, column 38: expected the type BIGINT for `position`, found INT
CREATE SOURCE s (k BIGINT METADATA FROM 'postion') FROM STREAM s;
--| line 1, column 41: unknown metadata `postion`; did you mean `position`?
CREATE SOURCE s (k INT) FROM STREAM s WITH ('on_error' = 'skip');
--| line 1, column 45: unknown option `on_error`; did you mean `on-error`?
CREATE SOURCE s (k INT) FROM STREAM s WITH ('idle-timeout' = '1 s');
--| line 1, column 45: the option 'idle-timeout' needs a WATERMARK
CREATE SOURCE s (t TIMESTAMP(3)) FROM STREAM s WATERMARK FOR t AS t WITH ('idle-timeout' = '1');
--| line 1, column 92: expected a duration in ms, s, min, h or d, such as '10 s'
CREATE SOURCE s (t TIMESTAMP(3)) FROM STREAM s WATERMARK FOR t AS t + INTERVAL '1' DAY;
--| line 1, column 67: expected t, or t minus a constant interval

-- The habits of other systems.

SELECT DATE_FORMAT(ts, '%Y-%m-%d') FROM a;
--| line 1, column 8: a format has Java's letters, without %; write '%Y-%m-%d %H:%M:%S' as 'yyyy-MM-dd HH:mm:ss', and a percent sign in single quotes
SELECT DATE_FORMAT(ts, 'yyyy%MM ''%''d'), DATE_FORMAT(ts, NULL) FROM a;
--| accepted
SELECT * FROM TUMBLE((SELECT CAST(ts AS DATE) d FROM a), DESCRIPTOR(d), INTERVAL '1' DAY, ZONE => 'CET');
--| line 1, column 99: a DATE has no time of day that ZONE could convert; leave ZONE out
SELECT k, count_if(v > 1) FROM a GROUP BY k;
--| line 1, column 11: unknown function `COUNT_IF`; use COUNT(*) FILTER (WHERE condition)
SELECT datediff(day, ts, ts) FROM a;
--| line 1, column 8: unknown function `DATEDIFF`; use TIMESTAMPDIFF(DAY, from, to)
SELECT date(ts) FROM a;
--| line 1, column 8: unknown function `DATE`; use CAST(x AS DATE)
SELECT day(ts) FROM a;
--| line 1, column 8: unknown function `DAY`; use DAYOFMONTH(ts)
SELECT k, last(v) FROM a GROUP BY k;
--| line 1, column 11: unknown function `LAST`; use LAST_VALUE(x) outside of MATCH_RECOGNIZE
SELECT unnest(customer.tags) FROM orders;
--| line 1, column 8: unknown function `UNNEST`; use FROM t, UNNEST(array) AS u (element)
SELECT note ->> 'x' FROM a;
--| line 1, column 8: the operator ->> is not supported; use JSON_VALUE(text, '$.field')
SELECT note ~ 'x' FROM a;
--| line 1, column 8: the operator ~ is not supported; use REGEXP(text, pattern)
SELECT k ^ 2 FROM a;
--| line 1, column 8: the operator ^ is not supported; use POWER(x, y)
SELECT * FROM orders WHERE 'x' = ANY(customer.tags);
--| line 1, column 28: ANY and ALL take a subquery; for an array, use ARRAY_CONTAINS(array, x)
SELECT * FROM my-data;
--| line 1, column 17: expected `,`, JOIN, WHERE, GROUP BY, HAVING, QUALIFY, UNION, ORDER BY, LIMIT, EMIT or the end of the statement, found `-`; write a name with a hyphen in backticks
SELECT * FROM 'rides.csv';
--| line 1, column 15: expected a name, found `'rides.csv'`; write the name of a stream in backticks, and load a file with `quorate events append`
SELECT k, COUNT(*) FROM a GROUP BY ALL;
--| line 1, column 36: GROUP BY ALL and ORDER BY ALL are not supported; list the columns
SELECT k FROM a ORDER BY ALL;
--| line 1, column 26: GROUP BY ALL and ORDER BY ALL are not supported; list the columns
SELECT * FROM TUMBLE(a, ts, INTERVAL '1' HOUR);
--| line 1, column 22: expected TABLE, found `a`; write TUMBLE(TABLE name, DESCRIPTOR(column), INTERVAL '1' HOUR)
SELECT * FROM HOP(TABLE a, ts, INTERVAL '1' HOUR, INTERVAL '1' DAY);
--| line 1, column 28: expected DESCRIPTOR, found `ts`; write HOP(TABLE name, DESCRIPTOR(column), INTERVAL '5' MINUTE, INTERVAL '1' HOUR)
SELECT * FROM TUMBLE(TABLE a, DESCRIPTOR(v), INTERVAL '1' HOUR);
--| line 1, column 42: a window needs a TIMESTAMP(3), found BIGINT; use TO_TIMESTAMP_LTZ(n, 3) for milliseconds since 1970, or TO_TIMESTAMP_LTZ(n, 0) for seconds
SELECT TO_TIMESTAMP(v) FROM a;
--| line 1, column 8: TO_TIMESTAMP reads text, found BIGINT; use TO_TIMESTAMP_LTZ(n, 3) for milliseconds since 1970, or TO_TIMESTAMP_LTZ(n, 0) for seconds
SET 'table.local-time-zone' = 'CET';
--| line 1, column 1: SET is not supported; use ZONE => 'Europe/Berlin' in a window function, or ts AT TIME ZONE 'Europe/Berlin'
CREATE SOURCE t FROM STREAM 'rides';
--| line 1, column 17: expected `(`, found `FROM`; a source lists its columns: run the CREATE SOURCE that DESCRIBE STREAM 'stream' prints
CREATE QUERY q AS SELECT k FROM a;
--| line 1, column 19: expected INSERT, found `SELECT`; write CREATE QUERY name AS INSERT INTO STREAM 'stream' SELECT ..., or use CREATE VIEW
SELECT * FROM orders, TABLE(UNNEST(customer.tags));
--| line 1, column 29: write UNNEST(...) without TABLE(...) around it
SELECT 'a' 'b';
--| line 1, column 12: expected `,`, FROM, WHERE, GROUP BY, HAVING, QUALIFY, UNION, ORDER BY, LIMIT, EMIT or the end of the statement, found `'b'`; join strings with ||, and write a quote in a string as ''
SELECT k AS 'key' FROM a;
--| line 1, column 13: expected a name, found `'key'`; write an alias without quotes, or in backticks
SELECT k FROM a WHERE k = ?;
--| line 1, column 27: the parameter $1 has no value; pass one
