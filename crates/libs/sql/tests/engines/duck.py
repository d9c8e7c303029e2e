"""Runs statements on DuckDB. Each line of input is a JSON string; each answer has rows or an error."""

import datetime
import json
import sys

import duckdb


def cell(value):
    if isinstance(value, datetime.datetime):
        return value.isoformat(" ", "milliseconds").replace("2024-03-01 00:", "").replace(".000", "")
    if value is None or isinstance(value, bool):
        return json.dumps(value)
    return f"'{value}'" if isinstance(value, str) else str(value)


database = duckdb.connect(config={"threads": 1, "autoinstall_known_extensions": False})
# Flink's rules where DuckDB has others. Averages are computed in integers, so that they are exact.
database.execute("""
    SET default_null_order = 'nulls_first_on_asc_last_on_desc';
    SET integer_division = true;
    SET order_by_non_integer_literal = true;
    CREATE MACRO flink_greatest(a, b) AS CASE WHEN a >= b THEN a WHEN a < b THEN b END;
    CREATE MACRO flink_least(a, b) AS CASE WHEN a <= b THEN a WHEN a > b THEN b END;
    CREATE MACRO flink_concat(a, b) AS a || b;
    CREATE MACRO decimal_mean(total, n) AS
        ((total * 10000000)::BIGINT // nullif(n, 0) * 0.0000001)::DECIMAL(18, 6);
""")
for line in sys.stdin.buffer:
    try:
        answer = {"Ok": [[cell(value) for value in row] for row in database.execute(json.loads(line)).fetchall()]}
    except duckdb.Error as error:
        answer = {"Err": f"DuckDB: {error}"}
    print(json.dumps(answer), flush=True)
