"""Faults that must not pass silently: in callbacks, background tasks and settings, and after a restore."""

import asyncio
import logging
import math
import shutil
import subprocess
import sys
from collections.abc import AsyncGenerator, Callable
from dataclasses import dataclass
from datetime import timedelta
from pathlib import Path
from typing import Any

import pytest
from conftest import Python

import quorate
from quorate import Event, Step, _nodes, _runner, pb
from quorate._decode import convert
from quorate.testing import Cluster, eventually


@dataclass(frozen=True)
class Pool:
    pool_size: int = 1


@dataclass
class Service:
    main_pool: Pool = Pool()


class Faults:
    """Makes the calls of a method fail, and its streams at their next response."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.by_method: dict[str, Exception] = {}
        unary, stream = _nodes.Node.unary, _nodes.Node.stream

        async def faulty_unary(node: _nodes.Node, path: str, *rest: Any) -> tuple[bytes, str]:
            self._raise(path)
            return await unary(node, path, *rest)

        async def faulty_stream(node: _nodes.Node, path: str, *rest: Any) -> AsyncGenerator[Any]:
            async for response in stream(node, path, *rest):
                self._raise(path)
                yield response

        monkeypatch.setattr(_nodes.Node, "unary", faulty_unary)
        monkeypatch.setattr(_nodes.Node, "stream", faulty_stream)

    def _raise(self, path: str) -> None:
        if error := self.by_method.get(path.rpartition(".")[2]):
            raise error


@pytest.fixture
def faults(monkeypatch: pytest.MonkeyPatch) -> Faults:
    return Faults(monkeypatch)


NO_THREAD = RuntimeError("can't start new thread")


def test_a_rule_that_exits_is_an_error_and_the_next_version_loads(client: quorate.Client) -> None:
    client.configs.publish("exits", {"pool_size": 2})
    with client.config("exits", Pool, validate=lambda pool: pool.pool_size or sys.exit("empty pool")) as config:
        client.configs.publish("exits", {"pool_size": 0})
        assert "empty pool" in str(eventually(lambda: config.error, 20))
        client.configs.publish("exits", {"pool_size": 3})
        eventually(lambda: config.value.pool_size == 3 and not config.error)


def test_a_callback_whose_body_would_not_run_is_refused(client: quorate.Client) -> None:
    async def never(*_: object) -> bool:
        return False

    with pytest.raises(quorate.InvalidConfig, match="coroutine"):
        client.config("absent", Pool, optional=True, validate=never).start()
    with pytest.raises(TypeError, match="async def"):
        client.lock("never", on_lost=never)
    with pytest.raises(TypeError, match="coroutine"), client.transaction(observer=never):
        pass


def test_an_async_on_lost_runs_and_its_failure_is_logged(cluster: Cluster, caplog: pytest.LogCaptureFixture) -> None:
    async def on_lost() -> None:
        raise OSError("as planned")

    async def lose() -> None:
        async with cluster.aio_client() as client:
            with pytest.raises(quorate.LockLost):
                async with client.lock("async-lost", ttl=4, on_lost=on_lost):
                    await client.call(pb.lock.BreakRequest(name="async-lost", reason="test"))
                    await asyncio.sleep(60)
            await asyncio.to_thread(eventually, lambda: "OSError: as planned" in caplog.text, 20)

    asyncio.run(lose())


def test_a_failed_callback_of_a_shard_is_reported_and_repeated(client: quorate.Client) -> None:
    class Failing(quorate.ShardHandler):
        is_repaired = False

        def acquire(self, grant: quorate.ShardGrant) -> object:
            failures: list[Callable[[], object]] = [sys.exit, iter(()).__next__, lambda: asyncio.sleep(0)]
            return self.is_repaired or failures[grant.shard]()

    client.shards.define("failing", "failing", 3, hand_over_timeout=5)
    with client.shards.member("failing", "127.0.0.1:1", handler := Failing()) as member:
        eventually(lambda: len(member.failures) == 3)
        assert not member.shards
        handler.is_repaired = True
        eventually(lambda: member.shards == [0, 1, 2] and not member.failures)


def test_an_observer_that_fails_after_the_commit_does_not_look_like_a_rollback(client: quorate.Client) -> None:
    with client.transaction(observer=lambda step, _: 1 / (step != Step.DECIDED)) as tx:
        tx.put("observed", "1")
    with (
        pytest.raises(ZeroDivisionError),
        client.transaction(observer=lambda step, _: 1 / (step != Step.PREPARED)) as tx,
    ):
        tx.put("observed", "2")
    assert client.kv.get("observed") == b"1"


def test_an_exit_in_an_argument_does_not_end_the_background_thread(python: Python) -> None:
    script = """
import quorate, sys
client = quorate.Client()
try:
    client.kv.txn(sys.exit() for _ in "x")
except SystemExit:
    print(client.kv.get("after the exit"))
"""
    assert python("-c", script).communicate(timeout=40)[0] == "None\n"


def test_a_failed_log_handler_does_not_end_the_log(client: quorate.Client) -> None:
    seen: list[str] = []

    class Failing(logging.Handler):
        def emit(self, record: logging.LogRecord) -> None:
            seen.append(record.msg)
            raise OSError("as planned")

    client.kv.get("connects")
    _runner.log.addHandler(handler := Failing())
    try:
        for _ in range(2):
            client._core.runner.soon(lambda: _runner.log.warning("again"))
        eventually(lambda: seen.count("again") == 2, 20)
    finally:
        _runner.log.removeHandler(handler)


def test_renewals_report_an_unexpected_failure_and_continue(client: quorate.Client, faults: Faults) -> None:
    with client.registration("renewing", "127.0.0.1:1", ttl=2) as instance:
        faults.by_method["SessionService/KeepAlive"] = NO_THREAD
        assert "new thread" in str(eventually(lambda: instance.error, 20))
        faults.by_method.clear()
        eventually(lambda: instance.registered and not instance.error)


def test_a_config_reports_an_unexpected_failure_and_continues(client: quorate.Client, faults: Faults) -> None:
    with client.config("following", Pool, optional=True) as config:
        faults.by_method["ConfigService/Watch"] = NO_THREAD
        client.configs.publish("following", {"pool_size": 2})
        assert "new thread" in str(eventually(lambda: config.error, 20))
        faults.by_method.clear()
        eventually(lambda: config.value.pool_size == 2 and not config.error)


@pytest.mark.parametrize("fault", [NO_THREAD, quorate.PermissionDenied("revoked")])
def test_routers_and_members_report_a_failed_watch(client: quorate.Client, faults: Faults, fault: Exception) -> None:
    client.shards.define("followed", "followed", 1, moves_max=1)
    member = client.shards.member("followed", "127.0.0.1:1", quorate.ShardHandler())
    with client.shards.router("followed") as router, member:
        faults.by_method["ShardService/Watch"] = fault
        client.shards.define("followed", "followed", 1, moves_max=2)
        eventually(lambda: router.error and member.watch_error)
        faults.by_method.clear()
        eventually(lambda: router.assignment().set.moves_max == 2 and not (router.error or member.watch_error))


def test_a_member_leaves_even_without_its_watch(client: quorate.Client, faults: Faults) -> None:
    client.shards.define("blind", "blind", 1)
    with client.shards.member("blind", "127.0.0.1:1", quorate.ShardHandler()) as member:
        eventually(lambda: member.shards)
        faults.by_method["ShardService/Watch"] = quorate.PermissionDenied("revoked")
    assert not member.shards


def test_a_member_that_ends_by_an_unexpected_failure_raises_it(client: quorate.Client, faults: Faults) -> None:
    client.shards.define("ending", "ending", 1)
    faults.by_method["DiscoveryService/SetInstanceState"] = NO_THREAD
    member = client.shards.member("ending", "127.0.0.1:1", quorate.ShardHandler())
    with pytest.raises(quorate.QuorateError, match="new thread"), member:
        eventually(lambda: member.shards)


def test_a_config_reports_that_a_fork_or_a_close_has_ended_its_reloading(python: Python) -> None:
    script = """
import os, quorate
client = quorate.Client()
config = client.config("forked", dict, optional=True)
config.start()
if not os.fork():
    try:
        config.value
    except quorate.ClientClosed as error:
        print("fork" in str(error) and "fork" in str(config.error))
    os._exit(0)
os.wait()
print(config.error)
client.close()
print(config.error)
"""
    assert python("-Wignore", "-c", script).communicate(timeout=90)[0] == "True\nNone\nthe client was closed\n"


def test_a_key_finds_its_field_in_any_style() -> None:
    for document in ({"main-pool": {"pool-size": 8}}, {"mainPool": {"poolSize": 8}}):
        assert convert(document, Service) == Service(Pool(8))
    with pytest.raises(ValueError, match="pool_size: it is set twice"):
        convert({"pool_size": 1, "poolSize": 2}, Pool)


def test_a_setting_that_would_mean_something_else_is_refused(cluster: Cluster, client: quorate.Client) -> None:
    refused: list[Callable[[], object]] = [
        lambda: client.registration("zero", "a:1", weight=0),
        lambda: client.registration("zero", "a:1", deregister_critical_after=0),
        lambda: client.shards.member("zero", "a:1", quorate.ShardHandler(), weight=0),
        lambda: client.shards.define("zero", "zero", 1, moves_max=0),
        lambda: client.groups.create("zero", max_attempts=0),
        lambda: client.kv.put("zero", "", request_id=""),
        lambda: client.events.append("zero", Event("Zero", id="")),
        lambda: quorate.Retry(delay=timedelta(days=2)),
    ]
    for call in refused:
        with pytest.raises(ValueError, match=r"must"):
            call()
    span: Any
    for span in (0, -1, math.nan, math.inf, 1e10, timedelta.max):
        with pytest.raises(ValueError, match="must be"):
            cluster.client(timeout=span)
        with pytest.raises(ValueError, match="must be"):
            client.with_timeout(span)
        with pytest.raises(ValueError, match="must be"):
            client.lock("zero", ttl=span)


def test_the_extremes_of_a_duration_keep_their_meaning(client: quorate.Client) -> None:
    span: Any
    for span in (math.inf, 1e10, 1e300, timedelta.max, "forever"):
        with client.with_timeout(3e9).lock("patient", wait=span) as lock:
            assert lock.held
    client.events.append("brief", Event("Kept"))
    client.events.set_limits("brief", max_age=1e-12)
    assert client.events.describe("brief").limits.max_age.ToNanoseconds()

    client.shards.define("unserved", "unserved", 1)
    with client.shards.router("unserved") as router, pytest.raises(ValueError, match="must be"):
        router.channel("key").unary_unary("/a.B/C")(b"", timeout=math.nan)


def test_ctrl_c_at_the_end_of_a_block_still_releases(client: quorate.Client, monkeypatch: pytest.MonkeyPatch) -> None:
    def interrupted(*_: object) -> None:
        raise KeyboardInterrupt

    with pytest.raises(KeyboardInterrupt), monkeypatch.context() as patch, client.lock("interrupted", ttl=3600):
        patch.setattr(_runner, "_block", interrupted)
    with client.lock("interrupted", wait=20):
        pass


def test_requests_that_are_cancelled_at_any_moment_leave_nothing_held(cluster: Cluster, client: quorate.Client) -> None:
    def held() -> list[object]:
        sessions = client.call(pb.session.ListRequest()).sessions
        return [*(session for session in sessions if session.owner == "hasty"), *client.services.resolve("hasty")]

    async def give_up() -> None:
        async with cluster.aio_client() as hasty:
            for n in range(20):
                terms: dict[str, Any] = {"ttl": 3600, "owner": "hasty"}
                grants: list[Any] = [hasty.lock(f"hasty/{n}", **terms), hasty.leadership(f"hasty/{n}", **terms)]
                for grant in (*grants, hasty.session(**terms), hasty.registration("hasty", "a:1", ttl=3600)):
                    starting = asyncio.create_task(grant.start())
                    await asyncio.wait([starting], timeout=n / 2000)
                    if not starting.cancel():
                        await grant.close()
            await asyncio.to_thread(eventually, lambda: not held())

    asyncio.run(give_up())


def test_an_interrupted_consumer_returns_the_rest_of_its_batch(client: quorate.Client) -> None:
    def interrupt(_: quorate.Delivery) -> None:
        raise KeyboardInterrupt

    client.events.append("returned", [Event("Job")] * 3)
    client.groups.create("returned", stream="returned", ack_timeout=3600)
    with pytest.raises(KeyboardInterrupt):
        client.groups.consumer("returned", batch=3).run(interrupt)
    fetch = pb.group.FetchRequest(group="returned", consumer="next", max=3)
    assert [delivery.event.version for delivery in client.call(fetch).deliveries] == [1, 2, 3]


def test_a_reader_does_not_continue_in_a_restored_history(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    # gRPC widens its windows with the measured bandwidth, until a whole read can arrive before the restore.
    monkeypatch.setattr(_nodes, "_WAITS_OPTIONS", [*_nodes._WAITS_OPTIONS, ("grpc.http2.bdp_probe", 0)])
    large, backup = Event("Large", bytes(1 << 20)), str(tmp_path / "backup.qrb")
    flags: list[str] = []
    with Cluster(1, flags=flags) as cluster, cluster.client() as client:
        [node] = cluster.nodes
        client.events.append("books", Event("First"))
        save = [cluster._program, "backup", "save", backup, "--endpoints", node.address]
        subprocess.run(save, check=True, capture_output=True)
        for _ in range(40):
            client.events.append("books", large)
        cluster_id = client.events.cluster_id()
        reads = [
            client.events.read("books", start=2),
            client.events.read(start=2),
            client.events.read("books", backwards=True),
        ]
        early, undisturbed = client.events.read("books", start=2), client.events.read("books")
        # Each read has its first response. A restart without a restore does not disturb it.
        node.kill()
        cluster.heal()
        assert [event.version for event in undisturbed] == list(range(1, 42))
        node.kill()
        shutil.rmtree(cluster.directory / "node-1")
        flags += ["--restore", backup]
        cluster.heal()
        with pytest.raises(quorate.WrongIdentity):
            list(early)
        client.events.append("books", [Event("Other")] * 60)
        for read in reads:
            with pytest.raises(quorate.WrongIdentity):
                list(read)
        with pytest.raises(quorate.WrongIdentity):
            client.events.subscribe("books", start=10, cluster_id=cluster_id)
