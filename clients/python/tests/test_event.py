"""Event streams, consumer groups and SQL."""

import asyncio
import threading
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from typing import Any

import pytest
from conftest import Proxy

import quorate
from quorate import Delivery, Event, Filter, pb
from quorate._core import Core
from quorate.testing import Cluster, eventually

NOON = datetime(2026, 1, 31, 12, 0, 0, 500_000, UTC)


def fill(client: quorate.Client, name: str, count: int, **settings: Any) -> None:
    client.events.append(name, *(Event("T", n) for n in range(count)))
    client.groups.create(name, stream=name, **settings)


def progress(client: quorate.Client, group: str) -> pb.group.Progress:
    found: pb.group.Progress = client.call(pb.group.ListRequest(prefix=group)).groups[0]
    return found


def test_trap_10_reads_start_at_a_version(client: quorate.Client) -> None:
    client.events.append("from", *(Event("Odd" if n % 2 else "Even", n) for n in range(1, 6)))

    def read(**options: Any) -> list[int]:
        return [event.json() for event in client.events.read("from", **options)]

    assert read(start=3) == [3, 4, 5]
    assert read(start=4, backwards=True, limit=2) == [4, 3]
    assert read(filters=[Filter(types="Even")]) == [2, 4]
    assert client.events.subscribe("from", start=4).next(60).version == 4


def test_an_append_keeps_all_fields_and_checks_its_conditions(client: quorate.Client) -> None:
    event = Event("T", {"é": 1}, id="order-7", key="k", tags=["t"], headers=[("h", b"\0")], event_time=NOON)
    client.events.append("fields", event, Event("Bytes", b"", id="b"), expected_version=0)
    first, second = client.events.read("fields")
    assert (first.json(), first.key, first.headers, first.event_time) == ({"é": 1}, b"k", [("h", b"\0")], NOON)
    assert (second.data, second.content_type, second.event_time) == (b"", "", None)
    assert client.events.append("fields", event, Event("Bytes", b"", id="b")).duplicate
    with pytest.raises(quorate.WrongExpectedVersion):
        client.events.append("fields", Event("T"), expected_version=0)
    with pytest.raises(quorate.Aborted):
        client.events.append("fields", Event("T"), none_match=[Filter(tags=["t"])])
    with pytest.raises(ValueError, match="time zone"):
        client.events.append("fields", Event("T", event_time=NOON.replace(tzinfo=None)))


def test_a_read_that_is_cut_continues_with_the_rest_of_its_limit(cluster: Cluster, proxy: Proxy) -> None:
    with cluster.client(endpoints=proxy.address) as far:
        for _ in range(4):
            far.events.append("large", *[Event("T", bytes(1_000_000))] * 3)
        events = far.events.read("large", backwards=True, limit=11)
        proxy.cut()
        assert [event.version for event in events] == list(range(12, 1, -1))
        assert far.events.delete("large") == 12


def test_a_consumer_settles_by_the_result_of_its_handler(client: quorate.Client) -> None:
    fill(client, "results", 5)
    consumer, seen = client.groups.consumer("results", batch=5), []

    def handle(event: Delivery) -> None:
        seen.append((event.json(), event.attempt))
        if len(seen) == 7:
            consumer.stop()
        failure = [None, KeyError("x"), quorate.Retry(delay=0), quorate.Park("bad"), quorate.Skip()][event.json()]
        if failure and event.attempt == 1:
            raise failure

    consumer.run(handle)
    assert sorted(seen) == [(0, 1), (1, 1), (1, 2), (2, 1), (2, 2), (3, 1), (4, 1)]
    assert progress(client, "results").open_count == 0
    assert [event.json() for event in client.groups.parked("results")] == [3]
    assert client.groups.replay("results", []) == 0
    assert client.groups.drop("results", [event.position for event in client.groups.parked("results")]) == 1


def test_a_delivery_is_extended_while_its_handler_runs(cluster: Cluster, client: quorate.Client) -> None:
    fill(client, "slow", 1, ack_timeout=4)

    async def consume() -> None:
        async with cluster.aio_client() as worker:
            consumer = worker.groups.consumer("slow")

            async def handle(_: Delivery) -> None:
                rival = pb.group.FetchRequest(group="slow", consumer="rival")
                rival.wait.seconds = 5
                stolen.extend((await worker.call(rival)).deliveries)
                consumer.stop()

            await consumer.run(handle)

    stolen: list[object] = []
    asyncio.run(consume())
    assert (stolen, progress(client, "slow").open_count) == ([], 0)


def test_traps_6_and_8_an_idle_consumer_waits_and_settles_nothing(
    client: quorate.Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    client.groups.create("idle", stream="idle")
    calls, call = [], Core.call

    async def recorded(core: Core, request: Any, response: Any) -> Any:
        calls.append(type(request))
        return await call(core, request, response)

    monkeypatch.setattr(Core, "call", recorded)
    consumer = client.groups.consumer("idle")
    with ThreadPoolExecutor() as pool:
        running = pool.submit(consumer.run, print)
        eventually(lambda: len(calls) >= 2)
        threading.Event().wait(0.3)
        consumer.stop()
        running.result(60)
    assert calls == [pb.group.FetchRequest] * 2


def test_a_lost_lock_or_a_handler_that_never_ran_ends_the_consumer_and_keeps_the_event(client: quorate.Client) -> None:
    fill(client, "ends", 1)

    def fenced(_: Delivery) -> None:
        raise quorate.LockLost

    async def never_awaited(_: Delivery) -> None:
        pass

    with pytest.raises(quorate.LockLost):
        client.groups.consumer("ends").run(fenced)
    with pytest.raises(TypeError, match="coroutine"):
        client.groups.consumer("ends").run(never_awaited)
    assert progress(client, "ends").open_count == 1
    with pytest.raises(quorate.GroupNotFound):
        client.groups.consumer("absent").run(print)


def test_a_parked_event_has_the_reason_of_its_failed_handler(client: quorate.Client) -> None:
    fill(client, "reason", 1, max_attempts=1)
    consumer = client.groups.consumer("reason")

    def handle(_: Delivery) -> None:
        consumer.stop()
        raise ValueError("é" * 2000)

    consumer.run(handle)
    [parked] = client.groups.parked("reason")
    assert parked.reason.startswith("ValueError: éé") and parked.reason.endswith("é...") and parked.park_time


def test_a_group_is_described_updated_and_moved(client: quorate.Client) -> None:
    fill(client, "seek", 3, start="end")
    assert client.groups.update("seek", max_attempts=3).max_attempts == 3
    client.groups.seek("seek", 2)
    eventually(lambda: client.groups.describe("seek").lag == 2)
    client.call(pb.group.FetchRequest(group="seek", consumer="ada"))
    assert [(one.name, one.delivery_count) for one in client.groups.consumers("seek")] == [("ada", 2)]


def test_reads_subscriptions_and_groups_start_at_a_time(client: quorate.Client) -> None:
    client.events.append("time", Event("Old"))
    [old] = client.events.read("time")
    start = old.record_time + timedelta(milliseconds=1)

    def append() -> quorate.RecordedEvent | None:
        client.events.append("time", Event("New"))
        new = next(client.events.read("time", backwards=True))
        return new if new.record_time >= start else None

    new = eventually(append)
    assert list(client.events.read("time", start=start)) == [new]
    assert client.events.subscribe("time", start=start).next(60) == new
    client.groups.create("time", stream="time", start=start)
    eventually(lambda: progress(client, "time").lag == 1)


def test_the_limits_of_a_prefix_apply_to_its_streams(client: quorate.Client) -> None:
    client.events.set_limits("short-", prefix=True, max_count=1)
    assert [rule.limits.max_count for rule in client.events.prefix_limits("short-")] == [1]
    client.events.append("short-1", Event("T"), Event("T"))
    eventually(lambda: client.events.describe("short-1").first_version == 2)


def test_a_stream_is_compacted_redacted_and_erased(client: quorate.Client) -> None:
    client.events.set_limits("secret", compact=True, compaction_lag=0.001)
    client.events.append("secret", *(Event("T", n, key="k") for n in range(3)))
    eventually(lambda: [event.version for event in client.events.read("secret")] == [3])
    client.events.redact("secret", 3)
    assert [(event.data, event.redacted) for event in client.events.read("secret")] == [(None, True)]
    client.events.delete("secret")
    erasure = client.events.erase("secret")
    assert erasure.erases_name
    eventually(lambda: client.events.erasure(erasure.erasure_id).state == pb.event.ERASURE_STATE_DONE)
    with pytest.raises(quorate.StreamNotFound):
        client.events.describe("secret")


def test_sql_rows_have_the_types_of_their_columns(client: quorate.Client) -> None:
    exact = "12345678901234567890.120"
    data = {"d": exact, "f": 2, "t": NOON.isoformat(), "r": {"a b": ["2026-01-31", None], "n": {"x": 0.1}}}
    client.events.append("typed", Event("T", data), Event("T", {}))
    columns = "d DECIMAL(30, 3), f DOUBLE, t TIMESTAMP(3), r ROW<`a b` ARRAY<DATE>, n ROW<x DOUBLE>>"
    assert "typed" in client.sql(f"-- note\ncreate source typed ({columns}) FROM STREAM 'typed'").text
    full, empty = client.sql("SELECT *, INTERVAL '1' DAY AS i FROM typed")
    nested = {"a b": [date(2026, 1, 31), None], "n": {"x": 0.1}}
    assert full == {"d": Decimal(exact), "f": 2, "t": NOON, "r": nested, "i": timedelta(1)}
    assert type(full["f"]) is float and empty["r"] is None
    [more] = client.sql(
        "SELECT MAP[1, CAST(0.5 AS FLOAT)] AS m, MAP['k', CAST(1 AS TINYINT)] AS s, CAST('a' AS BYTES) AS b, "
        "TIME '12:00:00.5' AS t, TIMESTAMP '2026-01-31 12:00:00.500000001' AS fine"
    )
    assert more == {"m": {1: 0.5}, "s": {"k": 1}, "b": b"a", "t": NOON.time(), "fine": NOON}
    assert any(row["name"] == "typed" for row in client.sql("SHOW SOURCES"))
    with pytest.raises(quorate.InvalidSql):
        client.sql("SELECT FROM")


def test_a_continuous_query_reports_its_changes_and_survives_a_lost_connection(cluster: Cluster, proxy: Proxy) -> None:
    with cluster.client(endpoints=proxy.address) as far, cluster.client() as near:
        near.events.append("live", Event("T", {"n": 1}))
        rows = far.sql("SELECT SUM(n) AS total FROM live WHERE n > 0 EMIT CHANGES")
        while rows.next(60) != {"total": 1}:
            pass
        for total in (2, 3):
            proxy.cut()
            near.events.append("live", Event("T", {"n": 1, "later": True}))
            changes = [(row.kind, row["total"]) for row in (rows.next(60), rows.next(60))]
            assert changes == [("update_before", total - 1), ("update_after", total)]
        near.events.delete("live")
        proxy.cut()
        with pytest.raises(quorate.QueryFailed, match="cannot continue"):
            rows.next(60)


def test_a_script_keeps_its_temporary_views_and_reports_notes(client: quorate.Client) -> None:
    client.events.append("noted", Event("T", {"fare": 2}))
    script = client.sql_script()
    assert "`noted`" in script.sql("CREATE TEMPORARY SOURCE wrong (fare INT) FROM STREAM 'notd'").notes[0]
    script.sql("CREATE TEMPORARY VIEW doubled AS SELECT fare * 2 AS n FROM noted")
    assert list(script.sql("SELECT n FROM doubled")) == [{"n": 4}]
    with pytest.raises(quorate.InvalidSql):
        client.sql("SELECT n FROM doubled")


def test_an_event_goes_to_the_stream_of_the_append_or_is_refused(client: quorate.Client) -> None:
    client.events.append("origin", [Event("T", {"d": Decimal("2.50"), "t": NOON}, id="copied")])
    client.events.append("dead", client.events.subscribe("origin", start="start").next("1m"))
    assert [event.json() for event in client.events.read("dead")] == [{"d": "2.50", "t": NOON.isoformat()}]
    with pytest.raises(ValueError, match="several streams"):
        client.events.append("dead", Event("T", stream="origin"))
    client.events.append("", Event("T", stream="dead"), Event("T", stream="origin"), expected_version=1)
    assert [client.events.describe(stream).version for stream in ("dead", "origin")] == [2, 2]
    with pytest.raises(ValueError, match="datetime"):
        client.events.subscribe("dead", start="first")  # type: ignore[arg-type]


def test_a_change_that_is_repeated_with_its_request_id_takes_effect_once(client: quorate.Client) -> None:
    fill(client, "again", 1)
    for _ in range(2):
        assert client.configs.publish("again", {"n": 1}, expected_version=0, request_id="publish") == 1
        client.sql("CREATE SOURCE again (n INT) FROM STREAM 'again'", request_id="create")
        client.groups.seek("again", "start", request_id="seek")
        client.groups.delete("again", request_id="delete the group")
        assert client.events.delete("again", request_id="delete the stream") == 1


def test_an_absent_key_or_header_value_differs_from_an_empty_one(client: quorate.Client) -> None:
    client.events.append("null", Event("T", headers=[("h", None)]), Event("T", key="", headers=[("h", "")]))
    assert [(event.key, event.headers) for event in client.events.read("null")] == [
        (None, [("h", None)]),
        (b"", [("h", b"")]),
    ]


def test_a_subscriber_gets_a_deletion_between_the_events_of_its_stream(client: quorate.Client) -> None:
    client.events.append("noticed", Event("Old"))
    with client.events.subscribe_with_deletions("noticed", start="end") as subscription:
        client.events.delete("noticed")
        client.events.append("noticed", Event("New"))
        notice, event = subscription.next(60), subscription.next(60)
    assert isinstance(notice, quorate.Deletion)
    assert (notice.stream, notice.version, notice.redacted) == ("noticed", 1, False)
    assert isinstance(event, quorate.RecordedEvent)
    assert (event.type, event.version) == ("New", 2)
