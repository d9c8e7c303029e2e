"""Registrations and the instances of services."""

from conftest import Python, line

import quorate
from quorate import pb
from quorate.testing import Cluster, eventually


def test_trap_7_the_instance_of_a_killed_process_expires(client: quorate.Client, python: Python) -> None:
    with client.registration("default", "a:1"):
        assert client.call(pb.discovery.ResolveRequest(service="default")).instances[0].ttl.seconds == 10
    script = "import quorate; quorate.Client().registration('mortal', 'a:1', ttl=2).start(); print('up'); input()"
    with client.services.watch("mortal") as instances:
        process = python("-c", script)
        assert line(process) == "up"
        process.kill()
        assert [len(instances.next(60)) for _ in range(3)] == [0, 1, 0]


def test_a_removed_instance_returns_with_its_state_and_never_removes_its_successor(client: quorate.Client) -> None:
    with client.registration("web", "a:1", instance_id="w", ttl=3) as old:
        old.set_state("draining")
        assert client.services.resolve("web") == []
        client.call(pb.discovery.DeregisterRequest(service="web", instance_id="w"))
        eventually(lambda: client.services.resolve("web", health=["draining"]))
        new = client.registration("web", "b:1", instance_id="w")
        new.start()
        eventually(lambda: old.error and old.error.reason == "INSTANCE_REPLACED")
        assert not old.registered
    new.set_health("warning", "slow")
    assert [(instance.address, instance.health) for instance in client.services.resolve("web")] == [("b:1", "warning")]
    new.close()
    assert client.services.resolve("web") == []


def test_the_options_of_a_probe_reach_the_cluster(cluster: Cluster, client: quorate.Client) -> None:
    probe = quorate.Probe("http", tls=True, tls_server_name="web", headers={"authorization": "secret"})
    with client.registration("probed", cluster.endpoints[0], probe=probe, deregister_critical_after=600):
        [instance] = client.call(pb.discovery.ResolveRequest(service="probed")).instances
    assert (instance.probe.tls, instance.probe.tls_server_name, list(instance.probe.headers)) == (
        True,
        "web",
        ["authorization"],
    )
    assert instance.deregister_critical_after.seconds == 600
