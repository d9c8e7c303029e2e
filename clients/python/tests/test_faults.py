"""Killed, frozen and cut-off nodes, and lost responses."""

import socket
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from conftest import Proxy, Python
from test_lock import describe

import quorate
from quorate import Event
from quorate._values import now
from quorate.testing import Cluster, Node, eventually

EXAMPLE = Path(__file__).parent.parent / "examples/four_tasks.py"


def test_the_four_tasks_take_25_lines_and_survive_a_frozen_node_and_a_killed_leader(
    faulty: Cluster, client: quorate.Client, python: Python
) -> None:
    assert len(EXAMPLE.read_text().splitlines()) <= 25
    worker = python(str(EXAMPLE))
    [instance] = eventually(lambda: client.services.resolve("greeter"))
    token = describe(client, "greeter").holder.fencing_token
    registration = client.services.watch("greeter")
    names: list[str] = []

    def works(greeting: str) -> None:
        client.configs.publish("greeter", {"greeting": greeting})

        def is_used() -> bool:
            assert worker.poll() is None
            names.append(str(len(names)))
            client.events.append("visitors", Event("Arrived", {"name": names[-1]}))
            return eventually(lambda: client.kv.get(f"greeted/{names[-1]}"), 90) == greeting.encode()

        eventually(is_used)

    works("before")
    frozen = faulty.leader()
    frozen.freeze()
    works("frozen")
    # Longer than the TTL of the lock and of the instance, so both were renewed elsewhere.
    with pytest.raises(quorate.LockHeld):
        client.lock("greeter", wait=10).acquire()
    faulty.heal()
    faulty.leader().kill()
    works("killed")
    assert describe(client, "greeter").holder.fencing_token == token
    assert registration.next(60) == [instance]
    with pytest.raises(TimeoutError):
        registration.next(0.1)


def test_trap_2_one_live_endpoint_among_dead_and_silent_ones_is_enough(cluster: Cluster) -> None:
    with socket.socket() as dead, socket.create_server(("127.0.0.1", 0)) as silent:
        dead.bind(("127.0.0.1", 0))
        others = ",".join(f"127.0.0.1:{sock.getsockname()[1]}" for sock in (dead, silent))
        with cluster.client(endpoints=f"{others},{cluster.endpoints[0]}") as client:
            assert client.kv.put("live", "x")
        # Nothing was sent, so the outcome is known.
        with cluster.client(endpoints=others, timeout=0.5) as client:
            for call in (lambda: client.kv.put("live", "y"), client.lock("live").acquire, client.events.subscribe):
                with pytest.raises(quorate.Unavailable, match="no node responds"):
                    call()


def test_traps_3_and_4_streams_continue_after_a_frozen_killed_or_cut_off_node_without_repetition(
    faulty: Cluster, client: quorate.Client
) -> None:
    client.configs.publish("streams", "0", format="text")
    with faulty.client() as reader:
        nodes = reader._core.nodes
        reader.kv.get("connects")

        def node_of_streams() -> Node:
            address = reader._core.runner.block(lambda: nodes.pick(to_leader=False)).address
            return next(node for node in faulty.nodes if node.address == address)

        keys, documents = reader.kv.watch("streams"), reader.configs.watch("streams")
        events = reader.events.subscribe("streams", start="end")
        assert documents.next(60) == quorate.Document("streams", 1, "text", "0")
        for n, fault in enumerate((Node.freeze, Node.kill, Node.cut_off), 1):
            fault(node_of_streams())
            client.kv.put("streams", str(n))
            client.events.append("streams", Event("T", n))
            assert (keys.next(60).value, events.next(60).json()) == (str(n).encode(), n)
            if n == 2:
                with pytest.raises(TimeoutError):
                    documents.next(0.5)
            client.configs.publish("streams", str(n), format="text")
            assert documents.next(60) == quorate.Document("streams", n + 1, "text", str(n))
            faulty.heal()


def test_a_lock_is_renewed_at_another_node_when_the_leader_is_killed(faulty: Cluster, client: quorate.Client) -> None:
    with client.lock("killed", ttl=12) as lock:
        faulty.leader().kill()
        killed_at = now()
        eventually(lambda: lock._valid_until > killed_at + lock._ttl)  # A renewal after the kill has succeeded.
        client.kv.put("killed", "x", lock=lock)


def test_a_waiter_keeps_waiting_and_writes_continue_when_the_leader_is_cut_off(
    faulty: Cluster, client: quorate.Client
) -> None:
    with faulty.client() as other, ThreadPoolExecutor() as pool:
        waiter = other.lock("cut")
        with client.lock("cut", ttl=15) as lock:
            waiting = pool.submit(waiter.acquire)
            eventually(lambda: describe(client, "cut").waiter_count)
            isolated = faulty.leader()
            isolated.cut_off()
            cut_at = now()
            eventually(lambda: lock._valid_until > cut_at + lock._ttl)  # A renewal after the cut has succeeded.
            client.kv.put("cut", "x", lock=lock)
            with isolated.client(timeout=1) as alone, pytest.raises(quorate.Unavailable):
                alone.kv.get("cut")
        waiting.result(90)
        assert waiter.held and waiter.fencing_token > lock.fencing_token


def test_a_change_whose_response_is_lost_takes_effect_once(
    cluster: Cluster, client: quorate.Client, proxy: Proxy
) -> None:
    with cluster.client(endpoints=proxy.address) as far, ThreadPoolExecutor() as pool:
        far.kv.get("connects")
        proxy.passing.clear()
        appending = pool.submit(far.events.append, "lost", Event("T"))
        with client.events.subscribe("lost") as events:
            events.next(60)
        proxy.cut()
        assert appending.result(60).last_version == client.events.describe("lost").version == 1


def test_a_timeout_is_an_unknown_outcome_whose_id_makes_a_repetition_safe(
    cluster: Cluster, client: quorate.Client, proxy: Proxy
) -> None:
    with cluster.client(endpoints=proxy.address) as far:
        far.kv.get("connects")
        proxy.passing.clear()
        with pytest.raises(quorate.OutcomeUnknown) as unknown:
            far.with_timeout(1).kv.put("unknown", "x")
        client.kv.put("unknown", "x", request_id=unknown.value.request_id)
        assert [entry.version for entry in client.kv.scan("unknown")] == [1]


def test_a_subscription_is_refused_by_another_cluster(
    cluster: Cluster, proxy: Proxy, quorate_cluster: Cluster, quorate_client: quorate.Client
) -> None:
    quorate_client.events.append("moved", Event("T"))
    with cluster.client(endpoints=proxy.address) as far, far.events.subscribe("moved") as events:
        proxy._target = ("127.0.0.1", int(quorate_cluster.endpoints[0].rpartition(":")[2]))
        proxy.cut()
        with pytest.raises(quorate.WrongIdentity):
            events.next(60)
