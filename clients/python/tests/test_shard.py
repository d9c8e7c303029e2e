"""Shard sets, members and routers."""

import asyncio
import contextlib
import os
import signal
import subprocess
import threading
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import grpc
import pytest
from conftest import Python, line
from google.protobuf.wrappers_pb2 import StringValue, UInt64Value

import quorate
from quorate import ShardGrant, pb, shard_of
from quorate.testing import Cluster, eventually

ROOT = Path(__file__).parents[3]
EXAMPLE = str(ROOT / "clients/python/examples/counter.py")


class Recorder(quorate.ShardHandler):
    """Records the callbacks of a member. Each entry of `failures` makes one of them fail."""

    def __init__(self, name: str, calls: list[str], *failures: str) -> None:
        self.name, self.calls, self.failures = name, calls, list(failures)

    def record(self, callback: str) -> None:
        self.calls.append(f"{self.name} {callback}")
        if callback in self.failures:
            self.failures.remove(callback)
            raise OSError("as planned")

    def prepare(self, shard: int) -> None:
        self.record("prepare")

    def acquire(self, grant: ShardGrant) -> None:
        self.record("acquire")

    def release(self, grant: ShardGrant) -> None:
        self.record("release")

    def discard(self, shard: int) -> None:
        self.record("discard")


def settle(client: quorate.Client, name: str, **expected: int) -> quorate.Assignment:
    def settled() -> quorate.Assignment | None:
        found = client.shards.describe(name)
        return found if Counter(shard.owner for shard in found.shards if shard.state == "owned") == expected else None

    return eventually(settled)


def test_keys_hash_to_the_shards_of_the_published_vectors() -> None:
    lines = (ROOT / "proto/quorate/shard/v1/vectors.txt").read_text().splitlines()
    vectors = [line.split() for line in lines if not line.startswith("#")]
    assert len(vectors) > 5
    for key, digest, *shards in vectors:
        data = bytes.fromhex(key.strip("-"))
        assert shard_of(data, 1 << 64) == int(digest, 16)
        for count, shard in (pair.split(":") for pair in shards):
            assert shard_of(data, int(count)) == int(shard)
    assert shard_of("grüße", 1024) == 173


def test_a_set_is_defined_watched_and_deleted(client: quorate.Client) -> None:
    shards, handler = client.shards, quorate.ShardHandler()
    defined = shards.define("sets/a", "sets", 3, restart_grace="1m", zones=["east"])
    assert defined == quorate.ShardSet("sets/a", "sets", 3, 8, 30, 60, 30, 0, ("east",))
    assert shards.define("sets/a", "sets", 3, if_not_exists=True) == defined
    assert shards.list("sets/") == [defined]
    with pytest.raises(quorate.ShardSetExists):
        shards.define("sets/a", "sets", 4)
    with pytest.raises(quorate.ShardSetNotFound):
        shards.member("sets/b", "a:1", handler).start()
    with pytest.raises(quorate.ShardSetNotFound):
        shards.router("sets/b").start()

    with shards.watch("sets/a") as changes:
        assert [shard.state for shard in changes.next(60).shards] == ["unowned"] * 3
        with shards.router("sets/a") as router, pytest.raises(quorate.Unavailable, match="has no owner"):
            router.channel("k").unary_unary("/a/b")(b"", timeout=0.05)
        with shards.member("sets/a", "a:1", handler, zone="east", weight=2) as member:
            while (seen := changes.next(60)).locate("k").owner != member.instance_id:
                pass
            assert (seen.members[member.instance_id].zone, seen.members[member.instance_id].weight) == ("east", 2)
            with pytest.raises(quorate.ShardSetInUse):
                shards.delete("sets/a")
        shards.delete("sets/a")
        with pytest.raises(quorate.ShardSetNotFound):
            list(changes)


def test_a_move_waits_for_running_calls_and_for_a_flush_that_succeeds(client: quorate.Client) -> None:
    client.shards.define("move", "move", 1, hand_over_timeout=600)
    calls: list[str] = []
    with client.shards.member("move", "a:1", Recorder("a", calls, "release"), instance_id="a", ttl=60) as a:
        eventually(lambda: a.shards)
        with client.shards.member("move", "b:1", Recorder("b", calls, "prepare", "acquire"), instance_id="b") as b:
            with a.enter("k") as old:
                client.shards.pin("move", 0, "b")
                eventually(lambda: refuses(a))
                client.kv.put("move", "1", lock=old)
                assert calls == ["a acquire", "b prepare"]
            eventually(lambda: b.shards)
            assert calls[2:] == ["a release", "a release", "b acquire", "b acquire"]
            with b.enter("k") as new:
                assert new.fencing_token > old.fencing_token
            with pytest.raises(quorate.WrongFencingToken):
                client.kv.put("move", "2", lock=old)
        assert client.shards.describe("move").shards[0].owner == "a"
    assert calls[6:8] == ["a prepare", "b release"]
    assert "a discard" not in calls


def test_a_member_that_cannot_load_is_excluded_with_its_error_until_it_restarts(client: quorate.Client) -> None:
    class Broken(quorate.ShardHandler):
        def acquire(self, grant: ShardGrant) -> None:
            raise OSError("no\0disk " + "é" * 300)

    shards, working = client.shards, quorate.ShardHandler()
    shards.define("loads", "loads", 6, load_backoff=3600)
    with shards.member("loads", "a:1", working, instance_id="a", ttl=60) as a:
        eventually(lambda: len(a.shards) == 6)
        with shards.member("loads", "b:1", Broken(), instance_id="b", ttl=60):
            failure = eventually(lambda: shards.describe("loads").members["b"].failure)
            assert failure.error == "OSError: no disk " + "é" * 119
            assert {(shard.owner, shard.load) for shard in shards.describe("loads").shards} == {("a", "loaded")}
        with shards.member("loads", "b:1", working, instance_id="b", ttl=60):
            assert settle(client, "loads", a=3, b=3).members["b"].failure is None


def refuses(member: quorate.Member[quorate.Blocking]) -> bool:
    with contextlib.suppress(quorate.NotOwner), member.enter("k"):
        return False
    return True


def test_a_lost_shard_is_discarded_and_a_replaced_member_ends(client: quorate.Client) -> None:
    client.shards.define("lost", "lost", 1)
    calls: list[str] = []
    old = client.shards.member("lost", "a:1", Recorder("old", calls), instance_id="a", ttl=5)
    with pytest.raises(quorate.FailedPrecondition) as raised, old:
        eventually(lambda: old.shards)
        session_id = client.shards.describe("lost").shards[0].session_id
        client.call(pb.session.CloseSessionRequest(session_id=session_id))
        eventually(lambda: len(calls) == 3)
        assert calls == ["old acquire", "old discard", "old acquire"]
        with client.shards.member("lost", "b:1", Recorder("new", calls), instance_id="a") as new:
            assert old.wait_ended(60)
            eventually(lambda: new.shards)
            assert refuses(old)
        assert calls.index("old release") < calls.index("new acquire")
    assert raised.value.reason == "INSTANCE_REPLACED"


def test_leaving_reports_shards_that_were_not_flushed(client: quorate.Client) -> None:
    client.shards.define("unflushed", "unflushed", 1, hand_over_timeout=1)
    member = client.shards.member("unflushed", "a:1", Recorder("a", [], *["release"] * 99))
    with pytest.raises(quorate.LockLost, match="1 shards were not flushed"), member:
        eventually(lambda: member.shards)


def test_with_asyncio_callbacks_run_in_the_callers_loop_and_a_router_follows_refusals(cluster: Cluster) -> None:
    threads: set[threading.Thread] = set()

    class Handler(quorate.ShardHandler):
        async def acquire(self, grant: ShardGrant) -> None:
            threads.add(threading.current_thread())

    async def main(client: quorate.aio.Client) -> None:
        attempts: list[bytes] = []

        async def serve(request: bytes, context: Any) -> bytes:
            attempts.append(request)
            if request == b"fail":
                await context.abort(grpc.StatusCode.UNAVAILABLE, "it may have had an effect")
            if len(attempts) < 3:
                await quorate.NotOwner(0, 0).abort(context)
            await asyncio.to_thread(eventually, lambda: len(member.shards) == 4)
            async with member.enter("k") as guard:
                return b"%d" % guard.shard

        server = grpc.aio.server()
        method: Any = grpc.unary_unary_rpc_method_handler(serve)
        server.add_generic_rpc_handlers([grpc.method_handlers_generic_handler("a", {"b": method})])
        member = client.shards.member("aio", f"127.0.0.1:{server.add_insecure_port('127.0.0.1:0')}", Handler())
        await server.start()
        await client.shards.define("aio", "aio", 4)
        async with client, client.shards.router("aio") as router:
            call = router.channel("k").unary_unary("/a/b")
            waiting = asyncio.create_task(call(b"", timeout=60))
            async with member:
                assert await waiting == b"%d" % shard_of("k", 4)
                with pytest.raises(grpc.RpcError):
                    await call(b"fail")
        await server.stop(None)
        assert attempts == [b"", b"", b"", b"fail"]

    asyncio.run(main(quorate.aio.Client(cluster.endpoints, timeout=20, use_environment=False)))
    assert threads == {threading.current_thread()}
    with cluster.client() as blocking, pytest.raises(TypeError, match="async def"):
        blocking.shards.member("aio", "a:1", Handler())


def counter(router: quorate.Router[quorate.Blocking], name: str, method: str = "Increment") -> int:
    path = f"/counter.v1.CounterService/{method}"
    call = router.channel(name).unary_unary(path, StringValue.SerializeToString, UInt64Value.FromString)
    return int(call(StringValue(value=name), timeout=60).value)


@contextlib.contextmanager
def load(router: quorate.Router[quorate.Blocking]) -> Iterator[None]:
    """Increments counters during the block, and checks each value."""
    stop = threading.Event()

    def call(name: str) -> None:
        count = 0
        while not stop.wait(0.01) or not count:
            count += 1
            assert counter(router, name) == count

    with ThreadPoolExecutor(6) as pool:
        callers = [pool.submit(call, f"c{n}") for n in range(6)]
        try:
            yield
        finally:
            stop.set()
    for caller in callers:
        caller.result()


def test_the_examples_members_restart_under_load_and_a_frozen_one_is_fenced(
    client: quorate.Client, python: Python
) -> None:
    client.shards.define("counter", "counter", 4, restart_grace=600)
    members: dict[str, subprocess.Popen[str]] = {name: python(EXAMPLE, "serve", name) for name in "ab"}
    settle(client, "counter", a=2, b=2)
    with client.shards.router("counter") as router, ThreadPoolExecutor(1) as pool:
        with load(router):
            for name, order, between in (("a", "leave", {"b": 4}), ("b", "suspend", {"a": 2})):
                members[name].communicate(f"{order}\n", timeout=60)
                assert members[name].returncode == 0
                settle(client, "counter", **between)
                members[name] = python(EXAMPLE, "serve", name)
                settle(client, "counter", a=2, b=2)

        client.shards.define("counter", "counter", 4, restart_grace=0)
        owner = client.shards.describe("counter").locate("frozen").owner
        frozen = pool.submit(counter, router, "frozen", "FreezeAndIncrement")
        settle(client, "counter", **{"a" if owner == "b" else "b": 4})
        assert [line(python(EXAMPLE, "increment", "frozen")) for _ in range(2)] == ["1", "2"]
        os.kill(members[owner].pid, signal.SIGCONT)
        with pytest.raises(grpc.RpcError) as raised:
            frozen.result()
        assert members[owner].poll() is None, "the member has died"
        assert raised.value.code() == grpc.StatusCode.FAILED_PRECONDITION
        settle(client, "counter", a=2, b=2)
        assert counter(router, "frozen") == 3
