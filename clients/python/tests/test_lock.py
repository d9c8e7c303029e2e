"""Locks and elections, in threads, event loops and processes."""

import asyncio
import math
import signal
import threading
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest
from conftest import Proxy, Python, line

import quorate
from quorate import _lease, pb
from quorate._values import now
from quorate.testing import Cluster, eventually


def describe(client: quorate.Client, name: str) -> pb.lock.Lock:
    response: pb.lock.DescribeResponse = client.call(pb.lock.DescribeRequest(name=name))
    return response.lock


def is_free(client: quorate.Client, name: str) -> bool:
    lock = describe(client, name)
    return not lock.HasField("holder") and not lock.waiter_count


def test_trap_1_a_lock_outlives_its_ttl_even_in_a_blocked_event_loop(cluster: Cluster, client: quorate.Client) -> None:
    async def hold() -> None:
        async with cluster.aio_client() as holder, holder.lock("renewed", ttl=5) as lock:
            with pytest.raises(quorate.LockHeld):
                client.lock("renewed", wait=6).acquire()
            await holder.kv.put("renewed", "x", lock=lock)

    asyncio.run(hold())
    assert is_free(client, "renewed")


def test_trap_1_a_holder_without_responses_loses_its_lock_by_the_local_deadline(cluster: Cluster, proxy: Proxy) -> None:
    lost = threading.Event()
    with (
        cluster.client(endpoints=proxy.address) as far,
        pytest.raises(quorate.LockLost, match="not renewed in time"),
        far.lock("deaf", ttl=3, on_lost=lost.set) as lock,
    ):
        proxy.passing.clear()
        assert lost.wait(60)
        proxy.passing.set()
        assert not lock.held


def test_a_suspension_ends_the_claim_before_any_thread_has_run(
    client: quorate.Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    with pytest.raises(quorate.LockLost), client.lock("asleep", ttl=600) as lock:
        with monkeypatch.context() as patch:
            patch.setattr(_lease, "now", lambda: now() + 590)
            assert not lock.held
        assert not lock.held


def test_trap_5_refusals_are_classes_with_their_facts(client: quorate.Client) -> None:
    with client.lock("facts", owner="first") as first:
        with pytest.raises(quorate.LockHeld) as held:
            client.lock("facts", wait=0).acquire()
        assert held.value.metadata["owner"] == "first"
    with client.lock("facts") as second:
        assert second.fencing_token > first.fencing_token
        with pytest.raises(quorate.WrongFencingToken):
            client.kv.put("facts", "x", lock=first)


def test_a_broken_lock_is_reported_at_the_end_of_its_block(client: quorate.Client) -> None:
    with pytest.raises(quorate.LockLost), client.lock("broken", ttl=600) as lock:
        client.call(pb.lock.BreakRequest(name="broken", reason="test"))
        with pytest.raises(quorate.WrongFencingToken):
            client.kv.put("broken", "x", lock=lock)


def test_a_loss_cancels_the_body_of_an_async_block(cluster: Cluster, client: quorate.Client) -> None:
    async def work() -> None:
        async with cluster.aio_client() as holder:
            with pytest.raises(quorate.LockLost) as loss:
                async with holder.lock("cancels", ttl=9):
                    client.call(pb.lock.BreakRequest(name="cancels", reason="test"))
                    await asyncio.sleep(60)
                    pytest.fail("the body has continued")
            assert "not renewed in time" not in str(loss.value)
            await holder.kv.get("the task is no longer cancelled")

    asyncio.run(work())


def test_a_grant_that_crosses_a_cancellation_is_released(
    cluster: Cluster, client: quorate.Client, proxy: Proxy
) -> None:
    async def give_up() -> None:
        async with cluster.aio_client(endpoints=proxy.address) as far:
            async with far.lock("connects"):
                pass
            proxy.passing.clear()
            acquiring = asyncio.create_task(far.lock("orphan", ttl=3600).acquire())
            await asyncio.to_thread(eventually, lambda: not is_free(client, "orphan"))
            acquiring.cancel()
            await asyncio.wait([acquiring])
            proxy.cut()
            await asyncio.to_thread(eventually, lambda: is_free(client, "orphan"))

    asyncio.run(give_up())


def test_one_async_client_serves_several_event_loops(cluster: Cluster) -> None:
    client = cluster.aio_client()

    async def count() -> None:
        for _ in range(3):
            async with client.lock("loops") as lock:
                await client.kv.put("loops", str(int(await client.kv.get("loops") or 0) + 1), lock=lock)

    threads = [threading.Thread(target=asyncio.run, args=(count(),)) for _ in range(3)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert asyncio.run(client.kv.get("loops")) == b"9"
    with pytest.raises(TypeError, match="async with"), client.lock("loops"):
        pass
    asyncio.run(client.close())


def test_ctrl_c_ends_a_wait_and_the_exit_releases_what_is_held(client: quorate.Client, python: Python) -> None:
    script = """
import quorate, signal
signal.signal(signal.SIGINT, signal.default_int_handler)
quorate._runner._EXIT_SECONDS = 60
client = quorate.Client()
client.lock("kept", ttl=3600).acquire()
watch = client.kv.watch("open")
try:
    client.lock("awaited", ttl=3600).acquire()
except KeyboardInterrupt:
    print("interrupted")
"""
    with client.lock("awaited"):
        process = python("-c", script)
        eventually(lambda: describe(client, "awaited").waiter_count)
        process.send_signal(signal.SIGINT)
        assert (line(process), process.wait(90)) == ("interrupted", 0)
    eventually(lambda: is_free(client, "kept") and is_free(client, "awaited"))


def test_a_forked_child_neither_claims_nor_releases_the_lock_of_its_parent(python: Python) -> None:
    script = """
import os, quorate
client = quorate.Client()
if not os.fork():
    print(client.kv.get("a client that was not connected works"))
    os._exit(0)
os.wait()
with client.lock("forked") as lock:
    if not os.fork():
        try:
            client.kv.get("x")
        except RuntimeError:
            print("refused", lock.held)
        lock.release()
        os._exit(0)
    os.wait()
    client.kv.put("forked", "x", lock=lock)
print("done")
"""
    assert python("-Wignore", "-c", script).communicate(timeout=90)[0] == "None\nrefused False\ndone\n"


def test_closing_a_client_releases_its_locks_and_ends_its_streams(cluster: Cluster, client: quorate.Client) -> None:
    with cluster.client() as other:
        lock, watch = other.lock("closed", ttl=3600), other.kv.watch("closed")
        lock.acquire()
    assert not lock.held and is_free(client, "closed")
    with pytest.raises(quorate.ClientClosed):
        next(watch)


def test_an_observer_sees_each_leader_and_value(client: quorate.Client) -> None:
    with client.elections.observe("boss") as leaders:
        assert leaders.next(60) is None
        with client.leadership("boss", "a:1", owner="a") as leadership:
            assert leaders.next(60) == quorate.Leader("a:1", leadership.fencing_token, "a")
            leadership.proclaim("a:2")
            assert leaders.next(60) == client.elections.leader("boss") is not None
            client.kv.put("boss", "x", lock=leadership)
        assert leaders.next(60) is None


def test_a_signal_handler_closes_the_client_inside_a_check_or_a_log_call(python: Python) -> None:
    script = """
import logging, quorate, signal
class Interrupted(logging.Handler):
    def emit(self, record):
        if record.msg == "mine":
            quorate._lease.now = interrupted
            print(lock.held)
def interrupted():
    quorate._lease.now = quorate._values.now
    signal.raise_signal(signal.SIGTERM)
    return quorate._values.now()
logging.root.addHandler(Interrupted())
client = quorate.Client()
signal.signal(signal.SIGTERM, lambda *_: client.close())
lock = client.lock("signalled", ttl=3600)
lock.acquire()
logging.warning("mine")
"""
    assert python("-c", script).communicate(timeout=90)[0] == "False\n"


def test_a_waiter_outlasts_an_outage_at_its_grant_and_queues_again_if_that_has_ended(
    client: quorate.Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    renew, tokens = quorate.Lock._renew, []

    async def after_an_outage(lock: quorate.Lock[Any], limit: float = math.inf) -> float:
        tokens.append(lock.fencing_token)
        if len(tokens) == 1:
            await lock._release()
            raise quorate.Unavailable(reason="NO_QUORUM")
        return await renew(lock, limit)

    # The first reading makes the wait seem long, so that the grant needs a confirmation.
    readings = [now() - 3600]
    monkeypatch.setattr(_lease, "now", lambda: readings.pop() if readings else now())
    monkeypatch.setattr(quorate.Lock, "_renew", after_an_outage)
    with client.lock("requeued", ttl="10m", wait="5m") as lock:
        assert lock.held and lock.fencing_token > tokens[0] == tokens[1]


def test_a_lock_is_renewed_and_released_while_streams_and_waits_fill_a_connection() -> None:
    with (
        Cluster(1, flags=["--streams-per-connection-max=2"]) as cluster,
        ThreadPoolExecutor() as pool,
        cluster.client() as client,
        cluster.client() as observer,
    ):
        with client.lock("full", ttl=600) as lock:
            watch, waiter = client.kv.watch("full"), client.lock("full")
            waiting = pool.submit(waiter.acquire)
            eventually(lambda: describe(observer, "full").waiter_count)
            assert client._core.runner.block(lambda: lock._renew()) > 0
            client.kv.put("full", "x", lock=lock)
            assert watch.next(60).value == b"x"
        waiting.result(60)
        assert waiter.held
