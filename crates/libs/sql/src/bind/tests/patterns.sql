-- MATCH_RECOGNIZE: plans, then errors.

SELECT * FROM a AS x MATCH_RECOGNIZE (PARTITION BY k ORDER BY ts, v DESC MEASURES B.v - A.v AS rise, AVG(U.v) AS mean, MATCH_ROWTIME() AS t
  AFTER MATCH SKIP TO LAST B PATTERN (A (B | C){2,}? C*) WITHIN INTERVAL '1' HOUR SUBSET U = (A, B)
  DEFINE B AS B.v > PREV(B.v), C AS v < FIRST(A.v)) m WHERE k = 1;
--| Final rows [k, rise, mean, t]
--|   Project [k, LAST(B.v, 0) - LAST(A.v, 0), AVG(U.v), MATCH_ROWTIME()]
--|     Filter [k = 1]
--|       Match (A (B | C){2,}? C*) partition=[k] order=[ts, v DESC] within=[1h] skip=[TO LAST(B.ROW, 0)] define=[A AS TRUE, B AS v > PREV(v, 1), C AS v < FIRST(A.v, 0)]
--|         Project [k, v, ts]
--|           Scan a [k, v, ts] watermark=[ts - 5s]
SELECT COUNT(*) FROM a MATCH_RECOGNIZE (ORDER BY p MEASURES MATCH_PROCTIME() AS t PATTERN (A B)) GROUP BY TUMBLE(t, INTERVAL '1' HOUR) EMIT CHANGES;
--| Inserts [EXPR$0]
--|   Project [COUNT(*)]
--|     WindowAggregate TUMBLE(MATCH_ROWTIME(), 1h) calls=[COUNT(*)]
--|       Match (A B) order=[p] skip=[TO NEXT ROW] define=[A AS TRUE, B AS TRUE]
--|         Project [PROCTIME()]
--|           LogTime
--|             Scan a [ts] watermark=[ts - 5s]
SELECT COUNT(*) FROM a MATCH_RECOGNIZE (ORDER BY ts MEASURES MATCH_PROCTIME() AS t PATTERN (A B)) GROUP BY TUMBLE(t, INTERVAL '1' HOUR) EMIT CHANGES;
--| Inserts [EXPR$0]
--|   Project [COUNT(*)]
--|     WindowAggregate TUMBLE(PROCTIME(), 1h) calls=[COUNT(*)]
--|       LogTime
--|         Match (A B) order=[ts] skip=[TO NEXT ROW] define=[A AS TRUE, B AS TRUE]
--|           Project [ts]
--|             Scan a [ts] watermark=[ts - 5s]
SELECT * FROM newest MATCH_RECOGNIZE (ORDER BY ts MEASURES v AS v PATTERN (A)) EMIT CHANGES;
--| line 1, column 48: ORDER BY in MATCH_RECOGNIZE needs an input that only inserts, but this one updates
SELECT * FROM a MATCH_RECOGNIZE (ORDER BY ts DESC MEASURES v AS v PATTERN (A));
--| line 1, column 43: expected the time attribute in ascending order
SELECT * FROM a MATCH_RECOGNIZE (ORDER BY ts MEASURES v AS v ALL ROWS PER MATCH PATTERN (A));
--| line 1, column 62: ALL ROWS PER MATCH is not supported; use ONE ROW PER MATCH, with FIRST, LAST and aggregates
SELECT * FROM a MATCH_RECOGNIZE (ORDER BY ts MEASURES v AS v PATTERN (PERMUTE(A, B)));
--| line 1, column 71: PERMUTE is not supported; list the orders: (A B | B A)
SELECT * FROM a MATCH_RECOGNIZE (ORDER BY ts MEASURES v AS v PATTERN (^ A));
--| line 1, column 71: the anchors ^ and $ are not supported; use PREV(..) IS NULL for ^
SELECT * FROM a MATCH_RECOGNIZE (ORDER BY ts MEASURES v AS v PATTERN (A $));
--| line 1, column 73: the anchors ^ and $ are not supported; use PREV(..) IS NULL for ^
SELECT * FROM a MATCH_RECOGNIZE (ORDER BY ts MEASURES v AS v PATTERN (A {- B -}));
--| line 1, column 73: an exclusion {- -} is not supported; remove its brackets
SELECT * FROM a MATCH_RECOGNIZE (ORDER BY ts MEASURES v AS v PATTERN (A* B?));
--| line 1, column 71: the pattern can match zero rows; use + instead of * or ?
SELECT * FROM a MATCH_RECOGNIZE (ORDER BY ts MEASURES v AS v PATTERN (A (B? C?)+));
--| line 1, column 73: a repeated group can match zero rows; write (A | B)* for (A? B?)*
SELECT * FROM a MATCH_RECOGNIZE (ORDER BY ts MEASURES v AS v PATTERN (A{3,2}));
--| line 1, column 72: expected an upper bound of at least 3
SELECT * FROM a MATCH_RECOGNIZE (ORDER BY ts MEASURES v AS v PATTERN ((A{9999999999}){9999999999}));
--| line 1, column 72: the pattern has more than 2000 variables with its quantifiers unrolled; use + and COUNT in DEFINE
SELECT * FROM a MATCH_RECOGNIZE (ORDER BY ts MEASURES v AS v PATTERN (A{,1999} B));
--| Final rows [v]
--|   Project [LAST(v, 0)]
--|     Match (A{0,1999} B) order=[ts] skip=[TO NEXT ROW] define=[A AS TRUE, B AS TRUE]
--|       Project [v, ts]
--|         Scan a [v, ts] watermark=[ts - 5s]
SELECT * FROM a MATCH_RECOGNIZE (ORDER BY ts MEASURES v AS v PATTERN (A );
--| line 1, column 74: expected WITHIN, SUBSET, DEFINE or `)`, found the end of the statement
SELECT * FROM a MATCH_RECOGNIZE (ORDER BY ts MEASURES X.v AS v PATTERN (A));
--| line 1, column 55: unknown pattern variable `X`; expected one of `A`
SELECT * FROM a MATCH_RECOGNIZE (ORDER BY ts MEASURES v AS v PATTERN (A) DEFINE B AS TRUE);
--| line 1, column 81: unknown pattern variable `B`; expected one of `A`
SELECT * FROM a MATCH_RECOGNIZE (ORDER BY ts MEASURES v AS v PATTERN (A) DEFINE A AS TRUE, A AS FALSE);
--| line 1, column 92: DEFINE has `A` twice
SELECT * FROM a MATCH_RECOGNIZE (ORDER BY ts MEASURES v AS v PATTERN (A) DEFINE A AS v);
--| line 1, column 86: expected a BOOLEAN condition, found BIGINT
SELECT * FROM a MATCH_RECOGNIZE (ORDER BY ts MEASURES v AS v PATTERN (A) DEFINE A AS FINAL SUM(v) > 0);
--| line 1, column 86: FINAL is allowed only in MEASURES
SELECT * FROM a MATCH_RECOGNIZE (ORDER BY ts MEASURES v AS v PATTERN (A) DEFINE A AS MATCH_ROWTIME() > ts);
--| line 1, column 86: MATCH_ROWTIME is allowed only in MEASURES, outside of arguments
SELECT * FROM a MATCH_RECOGNIZE (ORDER BY ts MEASURES v AS v PATTERN (A) SUBSET A = (A));
--| line 1, column 81: the variable `A` exists already
SELECT * FROM a MATCH_RECOGNIZE (ORDER BY ts MEASURES SUM(A.v * B.v) AS v PATTERN (A B));
--| line 1, column 65: expected the same pattern variable for all columns of an argument
SELECT * FROM a MATCH_RECOGNIZE (ORDER BY ts MEASURES SUM(LAST(v)) AS v PATTERN (A));
--| line 1, column 64: FIRST, LAST, PREV and aggregates cannot be nested, except for FIRST or LAST directly in PREV
SELECT * FROM a MATCH_RECOGNIZE (ORDER BY ts MEASURES COUNT(DISTINCT v) AS v PATTERN (A));
--| line 1, column 55: in MATCH_RECOGNIZE, COUNT does not support DISTINCT
SELECT * FROM a MATCH_RECOGNIZE (ORDER BY ts MEASURES LAST(v, 1001) AS v PATTERN (A));
--| line 1, column 63: expected a constant from 0 to 1000
SELECT * FROM a MATCH_RECOGNIZE (ORDER BY ts MEASURES NEXT(v) AS v PATTERN (A));
--| line 1, column 55: NEXT is not supported; add a variable for the next row to the pattern
SELECT * FROM a MATCH_RECOGNIZE (ORDER BY ts MEASURES MATCH_NUMBER() AS v PATTERN (A));
--| line 1, column 55: MATCH_NUMBER is not supported; use ROW_NUMBER by MATCH_ROWTIME()
SELECT * FROM a MATCH_RECOGNIZE (ORDER BY ts MEASURES MEDIAN(v) AS v PATTERN (A));
--| line 1, column 55: MEDIAN in MATCH_RECOGNIZE is not supported; use FIRST, LAST, or UNNEST of an ARRAY_AGG
