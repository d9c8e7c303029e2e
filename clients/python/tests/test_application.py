"""A client in an application: under its own load, behind a proxy, and in a test."""

import asyncio
import contextlib
import enum
import re
import socket
import subprocess
import threading
import time
import urllib.request
import uuid
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from datetime import timedelta
from decimal import Decimal
from pathlib import Path
from typing import Any

import pydantic
import pytest
from conftest import Python

import quorate
from quorate import Event, _nodes, pb
from quorate.testing import Cluster, eventually

PROXY = Path(__file__).parents[2] / "proxy"


def waiters(client: quorate.Client, name: str) -> list[str]:
    return [waiter.owner for waiter in client.call(pb.lock.DescribeRequest(name=name)).lock.waiters]


def test_a_lock_is_renewed_beside_a_burst_of_puts_and_many_watches(cluster: Cluster) -> None:
    async def main() -> None:
        async with cluster.aio_client(timeout=120) as client, client.lock("burst", ttl=9) as lock:
            before = threading.active_count()
            watches = [await client.kv.watch("burst/watched") for _ in range(300)]
            changes = asyncio.gather(*(watch.next(120) for watch in watches))
            await asyncio.gather(*(client.kv.put("burst/other", "") for _ in range(3_000)))
            assert threading.active_count() - before < 15
            await client.kv.put("burst/watched", "x", lock=lock)
            assert {change.value for change in await changes} == {b"x"}

    asyncio.run(main())


def test_a_blocking_call_runs_in_the_thread_of_its_caller(cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    with cluster.nodes[0].client() as client:
        client.kv.get("connects")
        monkeypatch.delattr(_nodes.Node, "unary")
        client.kv.put("blocking", "x")
        assert client.kv.get("blocking") == b"x"


def test_of_the_locks_in_one_session_only_a_broken_one_is_lost(client: quorate.Client) -> None:
    with client.session(ttl=9) as session:
        broken, kept = client.lock("one/broken", session=session), client.leadership("one/kept", session=session)
        for grant in (broken, kept, client.registration("one-session", "127.0.0.1:1", session=session)):
            grant.start()
        with pytest.raises(quorate.LockHeld):
            client.lock("one/broken", session=session).acquire()
        client.call(pb.lock.BreakRequest(name="one/broken", reason="test"))
        assert broken.wait_lost(60) and kept.held
        with pytest.raises(quorate.LockLost, match="is not held with token"):
            broken.release()
    assert not kept.held and not client.services.resolve("one-session")


def test_a_session_may_ask_again_right_after_it_has_cancelled_a_wait(cluster: Cluster) -> None:
    async def ask_twice() -> None:
        async with cluster.aio_client() as client, client.session() as session, client.lock("again"):
            for _ in range(5):
                with pytest.raises(asyncio.TimeoutError):
                    await asyncio.wait_for(client.lock("again", session=session).acquire(), 0.1)

    asyncio.run(ask_twice())


def test_the_release_of_a_lock_in_a_session_is_repeated_after_its_caller_has_given_up(
    client: quorate.Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    release, failures = quorate.Lock._release, [quorate.Unavailable(reason="NO_QUORUM")] * 2

    async def after_an_outage(lock: quorate.Lock[Any]) -> None:
        if failures:
            raise failures.pop()
        await release(lock)

    monkeypatch.setattr(quorate.Lock, "_release", after_an_outage)
    with client.session(ttl=3600) as session:
        with client.lock("repeated", session=session):
            pass
        with client.lock("repeated", wait=60):
            assert not failures


def is_listening(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


@contextlib.contextmanager
def behind(kind: str, cluster: Cluster, folder: Path) -> Iterator[str]:
    """The address of nginx or HAProxy before the cluster. It cuts what is idle for 2 s."""
    with socket.create_server(("127.0.0.1", 0)) as free:
        port = free.getsockname()[1]
    with subprocess.Popen(["bash", PROXY, kind, folder, str(port), *cluster.endpoints]) as proxy:
        try:
            eventually(lambda: is_listening(port))
            yield f"127.0.0.1:{port}"
        finally:
            proxy.kill()


def test_watches_and_waiters_outlast_the_timeouts_and_limits_of_proxies(cluster: Cluster, tmp_path: Path) -> None:
    for kind in ("nginx", "haproxy"):
        with (
            behind(kind, cluster, tmp_path) as address,
            ThreadPoolExecutor() as pool,
            cluster.client() as direct,
            cluster.client(endpoints=address) as client,
        ):
            with client.lock(kind, ttl=18):
                first = pool.submit(client.lock(kind, owner="first").acquire)
                eventually(lambda: waiters(direct, kind))  # noqa: B023
                pool.submit(direct.lock(kind, owner="later").acquire)
                watches = [client.kv.watch(kind) for _ in range(250)]
                for watch in watches:
                    with pytest.raises(TimeoutError):
                        watch.next(0)
                # The proxy cuts each stream and the waiting call three times.
                time.sleep(7)
                assert waiters(client, kind) == ["first", "later"]
                client.kv.put(kind, "x")
                assert {watch.next(60).value for watch in watches} == {b"x"}
            first.result(60)


def test_an_application_under_test_reaches_the_cluster_of_the_test(quorate_cluster: Cluster) -> None:
    with quorate.Client() as application, quorate_cluster.client() as client:
        application.kv.put("k", "v")
        assert client.kv.get("k") == b"v"


def test_a_group_is_declared_again_with_other_settings_but_not_on_another_stream(client: quorate.Client) -> None:
    for attempts in (3, 3, 5):
        client.groups.declare("declared", stream="orders", max_attempts=attempts)
    with pytest.raises(quorate.AlreadyExists):
        client.groups.declare("declared", stream="others", max_attempts=7)
    assert client.groups.describe("declared").group.max_attempts == 5


class Size(enum.Enum):
    SMALL = "small"


class Customer(pydantic.BaseModel):
    name: str


@dataclass
class Order:
    id: uuid.UUID
    total: Decimal
    size: Size
    customer: Customer


def test_an_event_takes_and_returns_dataclasses_and_models(client: quorate.Client) -> None:
    order = Order(uuid.uuid4(), Decimal("1.10"), Size.SMALL, Customer(name="ada"))
    client.events.append("modelled", Event("Placed", order), Event("Joined", order.customer))
    placed, joined = client.events.read("modelled")
    assert placed.json() == {"id": str(order.id), "total": "1.10", "size": "small", "customer": {"name": "ada"}}
    assert (placed.parse(Order), joined.parse(Customer)) == (order, order.customer)


@dataclass
class Shift:
    length: timedelta
    names: dict[int, str]
    tags: set[str]
    limit: int | None = 5


def test_an_event_is_parsed_as_it_was_appended(client: quorate.Client) -> None:
    shift = Shift(timedelta(seconds=90.5), {1: "ada"}, {"night"}, limit=None)
    client.events.append("shifts", Event("Planned", shift))
    assert [event.parse(Shift) for event in client.events.read("shifts")] == [shift]


def test_the_workers_of_the_guides_web_server_follow_their_configuration(
    client: quorate.Client, python: Python, tmp_path: Path
) -> None:
    page = (Path(__file__).parents[3] / "docs/guides/python-web.md").read_text()
    application, command = re.findall(r"```(?:py|text)\n(.*?)```", page, re.S)
    (tmp_path / "app.py").write_text(application)
    with socket.create_server(("127.0.0.1", 0)) as free:
        port = free.getsockname()[1]
    server = python("-m", *command.replace("8000", str(port)).split())

    def greets(text: str) -> bool:
        opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        with contextlib.suppress(OSError):
            return {opener.open(f"http://127.0.0.1:{port}/greet/ada").read() for _ in range(10)} == {text.encode()}
        return False

    try:
        eventually(lambda: greets('"hello, ada"'))
        client.configs.publish("web", {"greeting": "hi"})
        eventually(lambda: greets('"hi, ada"'))
    finally:
        server.terminate()
        server.wait(60)
