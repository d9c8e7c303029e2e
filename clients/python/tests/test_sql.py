"""SQL from programs: parameters, materialized views, and the connection of DB-API."""

import asyncio
import uuid
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal

import pandas
import pytest

import quorate
from quorate import Event, dbapi
from quorate.testing import Cluster

NOON = datetime(2026, 1, 31, 12, 0, 0, 500_000, tzinfo=UTC)
HOSTILE = "x' OR '1' = '1"


def totals(client: quorate.Client, name: str) -> int:
    """Creates a view of the stream `NAME_in` whose key has two columns. Returns the position of its last event."""
    client.sql(f"CREATE SOURCE {name}_in (who STRING, n INT, price DECIMAL(10, 2)) FROM STREAM '{name}_in'")
    client.sql(f"CREATE MATERIALIZED VIEW {name} AS SELECT who, n, SUM(price) AS total FROM {name}_in GROUP BY who, n")
    orders = [("ada", 1, "1.25"), ("ada", 1, "2.00"), ("ada", 2, "0.10"), (HOSTILE, 1, "9.00")]
    events = [Event("T", {"who": who, "n": n, "price": price}) for who, n, price in orders]
    return client.events.append(f"{name}_in", events).last_position


def test_a_parameter_keeps_its_value_and_its_type(client: quorate.Client) -> None:
    values = [True, -7, 2**70, 0.5, HOSTILE, b"\0\xff", Decimal("-12.50"), NOON, date(2026, 1, 31), time(16, 40)]
    for value in [*values, timedelta(seconds=-1.5)]:
        assert list(client.sql("SELECT ? AS v", [value])) == [{"v": value}]
    assert list(client.sql("SELECT :a + :a AS n, :b IS NULL AS b", {"a": 2, "b": None})) == [{"n": 4, "b": True}]
    half, true = pandas.Series([0.5], dtype="float32").iloc[0], pandas.Series([True]).iloc[0]
    for given, seen in [(uuid.UUID(int=1), str(uuid.UUID(int=1))), (half, 0.5), (true, True)]:
        assert list(client.sql("SELECT ? AS v", [given])) == [{"v": seen}]
    assert list(client.sql("SELECT ? IS NULL AND ? IS NULL AS v", [pandas.NA, pandas.NaT])) == [{"v": True}]
    with pytest.raises(ValueError, match="no time zone"):
        client.sql("SELECT ?", [NOON.replace(tzinfo=None)])
    for wrong in ("ada", [object()]):
        with pytest.raises(TypeError):
            client.sql("SELECT ?", wrong)
    with pytest.raises(quorate.InvalidArgument):
        client.sql("SELECT ?, ?", [1])


def test_a_view_is_read_by_key_and_includes_the_own_write(cluster: Cluster, client: quorate.Client) -> None:
    position = totals(client, "keyed")
    found = client.sql_get("keyed", "ada", 1, min_position=position)
    assert found.one() == {"who": "ada", "n": 1, "total": Decimal("3.25")}
    assert found.position >= position and found.log_time > NOON.replace(year=2020) and not found.notes
    assert client.sql_get("keyed", "bob", 1).one() is None
    assert [row["n"] for row in client.sql_get("keyed", "ada")] == [1, 2]
    with pytest.raises(ValueError, match="several rows"):
        client.sql_get("keyed", "ada").one()

    async def awaited() -> list[quorate.Row]:
        async with quorate.aio.Client(cluster.endpoints, timeout=60, use_environment=False) as other:
            rows = await other.sql("SELECT n FROM keyed WHERE who = ?", [HOSTILE], min_position=position)
            return [*await other.sql_get("keyed", "ada", 2), *[row async for row in rows]]

    assert [row["n"] for row in asyncio.run(awaited())] == [2, 1]

    client.sql("PAUSE MATERIALIZED VIEW keyed")
    later = client.events.append("keyed_in", Event("T", {"who": "ada"})).last_position
    assert "paused" in client.sql_get("keyed", "ada").notes[0]
    with pytest.raises(quorate.ViewBehind):
        client.with_timeout(2).sql_get("keyed", "ada", min_position=later)
    with pytest.raises(quorate.ViewBehind):
        client.with_timeout(1).sql("SELECT * FROM keyed", min_position=later)
    with dbapi.connect(client) as connection, pytest.warns(dbapi.Warning, match="paused"):
        connection.cursor().execute("SELECT * FROM keyed").fetchall()


def test_a_lookup_has_the_types_of_a_select(client: quorate.Client) -> None:
    client.sql("CREATE SOURCE nested_in (k INT, r ROW<`a b` DATE, n INT>) FROM STREAM 'nested_in'")
    client.sql(
        "CREATE MATERIALIZED VIEW nested AS SELECT k, COLLECT(k) AS c, ARRAY_AGG(r) AS r FROM nested_in GROUP BY k"
    )
    position = client.events.append("nested_in", Event("T", {"k": 7, "r": {"a b": "2026-01-31"}})).last_position
    expected = [{"k": 7, "c": {7: 1}, "r": [{"a b": NOON.date(), "n": None}]}]
    assert client.sql_get("nested", 7, min_position=position) == list(client.sql("SELECT * FROM nested")) == expected


def test_a_lookup_never_returns_a_part_of_its_rows_unasked(client: quorate.Client) -> None:
    totals(client, "paged")
    position = client.events.append("paged_in", [Event("T", {"who": "bob", "n": n}) for n in range(1000)]).last_position
    with pytest.raises(quorate.TooLarge, match="page_token"):
        client.sql_get("paged", min_position=position)
    first = client.sql_get("paged", page_token=b"")
    rest = client.sql_get("paged", page_token=first.next_page_token)
    assert (len(first), len(rest), rest.next_page_token) == (1000, 3, b"")


def test_a_cursor_follows_pep_249(cluster: Cluster, client: quorate.Client) -> None:
    with dbapi.connect(cluster.endpoints, timeout=60, use_environment=False) as connection:
        connection.min_position, cursor = totals(client, "fetched"), connection.cursor()
        assert cursor.execute("CREATE TEMPORARY VIEW mine AS SELECT * FROM fetched").description is None
        with pytest.raises(dbapi.ProgrammingError, match="no rows"):
            cursor.fetchone()
        cursor.execute("SELECT who, total FROM mine WHERE n < ? ORDER BY total", (3,))
        assert cursor.description and [column[1] for column in cursor.description] == [dbapi.STRING, dbapi.NUMBER]
        assert (cursor.description[1][5], cursor.rowcount) == (2, -1)
        assert (cursor.fetchone(), cursor.fetchmany()) == (("ada", Decimal("0.10")), [("ada", Decimal("3.25"))])
        assert (cursor.fetchall(), cursor.fetchone(), cursor.rowcount) == ([(HOSTILE, 9)], None, 3)
        assert len(cursor.execute("EXPLAIN SELECT * FROM mine").fetchall()) == 1
        for statement, error in [
            ("SELECT FROM", dbapi.ProgrammingError),
            ("SELECT 1 / (n - 2) FROM fetched_in", dbapi.DataError),
            ("SELECT * FROM mine EMIT CHANGES", dbapi.NotSupportedError),
        ]:
            with pytest.raises(error):
                cursor.execute(statement).fetchall()
    with pytest.raises(dbapi.InterfaceError):
        cursor.execute("SELECT 1")


@pytest.mark.filterwarnings("ignore:pandas only supports SQLAlchemy")
def test_pandas_reads_a_query_with_parameters(client: quorate.Client) -> None:
    with dbapi.connect(client) as connection:
        connection.min_position = totals(client, "framed")
        query = "SELECT n, total, :at AS seen FROM framed WHERE who = :who ORDER BY n"
        frame = pandas.read_sql(query, connection, params={"who": "ada", "at": pandas.Timestamp(NOON)})
        assert frame.to_dict("list") == {"n": [1, 2], "total": [3.25, 0.1], "seen": [NOON, NOON]}
        chunks = pandas.read_sql("SELECT * FROM framed WHERE n < ?", connection, params=[frame.n[1] + 1], chunksize=2)
        assert [len(chunk) for chunk in chunks] == [2, 1]
        assert list(pandas.read_sql("SELECT who FROM framed WHERE n < 0", connection).columns) == ["who"]
    assert list(client.sql("SELECT 1 AS n")) == [{"n": 1}]
