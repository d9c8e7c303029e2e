"""A client that keeps running across a restore."""

import shutil
import subprocess
from pathlib import Path

import pytest
from google.protobuf import json_format

import quorate
from quorate import Event, _history, pb
from quorate.testing import Cluster

FIELDS = Path(__file__).parents[3] / "tests/api/restored/fields.txt"


def test_a_lost_number_is_refused_until_the_client_has_read_it_again(tmp_path: Path) -> None:
    backup, event = str(tmp_path / "backup.qrb"), Event("T")
    flags: list[str] = []
    with Cluster(1, flags=flags) as cluster, cluster.client() as client:
        [node] = cluster.nodes
        client.events.append("s", Event("T"))
        client.events.append("kept", Event("T"))
        save = [cluster._program, "backup", "save", backup, "--endpoints", node.address]
        subprocess.run(save, check=True, capture_output=True)
        client.events.append("s", Event("Lost"))
        subscription, watch = client.events.subscribe("s", start=2), client.kv.watch("key")
        client.kv.put("key", "lost")
        assert (subscription.next(60).type, watch.next(60).value) == ("Lost", b"lost")
        node.kill()
        shutil.rmtree(cluster.directory / "node-1")
        flags += ["--restore", backup]
        cluster.heal()
        with cluster.client() as other:
            other.events.append("s", Event("New"))

        with pytest.raises(quorate.WrongIdentity):
            subscription.next(60)
        with pytest.raises(quorate.Compacted):
            watch.next(60)

        # Neither other calls nor a repetition make the client forget.
        for _ in range(2):
            with pytest.raises(quorate.WrongIdentity, match="version 2 of stream"):
                client.events.append("s", event, expected_version=2)
            with pytest.raises(quorate.WrongIdentity):
                client.events.subscribe("s", start=3)
            client.kv.put("plain", "put")
        # The program stores its version only now, after responses of the new cluster.
        old_id = client.events.cluster_id()
        client.events.append("kept", Event("T"), expected_version=1)
        client.events.append("kept", Event("T"), expected_version=2)

        assert [found.type for found in client.events.read("s", start=2)] == ["New"]
        with pytest.raises(quorate.WrongIdentity):
            client.with_cluster_id(old_id).events.append("s", event, expected_version=2)
        client.events.append("s", event, expected_version=2)
        with client.events.subscribe(start="end") as events:
            client.events.append("s", Event("Last"))
            assert events.next(60).type == "Last"

        with pytest.raises(quorate.WrongIdentity):
            client.events.read(start=4)
        client.accept_restore()
        assert len(list(client.events.read(start=4))) == 4
        client.with_cluster_id(client.events.cluster_id()).events.append("s", Event("T"), expected_version=4)


def test_the_client_finds_each_number_that_a_node_checks() -> None:
    examples = [line.split(" => ")[1] for line in FIELDS.read_text().splitlines() if line.startswith("checked ")]
    assert examples
    for example in examples:
        rpc, text = example.split(" ", 1)
        area, method = rpc.split("/")
        request = getattr(getattr(pb, area), f"{method}Request")()
        json_format.Parse(text.replace("LAST", "7").replace("NEXT", "8"), request)
        assert 7 in [value for _, value, _ in _history.kept(request)], example
