"""Runs one cell of the table on one system, and judges nothing. Usage: cell.py SYSTEM FAULT PLACE

table.py starts it in new namespaces for mounts, processes and the network. It writes the nodes' logs and `outcome.json`
to the current folder.
"""

import json
import statistics
import sys
import time
from dataclasses import asdict, dataclass
from pathlib import Path

from client import WRITE_TIMEOUT, Writer, log, missing_at
from disk import Disk, run
from faults import FAULTS, NEED_STRANGERS
from systems import SYSTEMS, Cluster, kill, stopped, wait_until

PLACES = ("follower", "leader", "all", "single")
# All in seconds: the writes before the fault, the writes that count, and the wait before each command of an operator.
WARM_UP = 3
MEASURED = 15
RECOVERY_TIMEOUT = 20


@dataclass
class Outcome:
    # The writes that began in the first `MEASURED` seconds of the fault, and those of them that were served.
    tried: int
    served: int
    median_seconds: float | None
    # These two cover the whole run. `lost` is None if no node can be read any more.
    lost: int | None
    taken_by_another_cluster: int
    # What an operator had to do after the fault, if anything.
    command: str | None


def found_cluster(system, fault, size):
    """Returns the cluster, and the stopped nodes of another if the fault needs them."""
    memory = Path("memory").absolute()
    memory.mkdir()
    run("mount", "-t", "tmpfs", "memory", memory)
    disks = [Disk(memory / f"disk-{number}") for number in range(2 * size if fault in NEED_STRANGERS else size)]
    strangers = []
    if fault in NEED_STRANGERS:
        strangers = Cluster(system, "stranger", disks[size:], memory).nodes
        kill(strangers)
    return Cluster(system, "node", disks[:size], memory), strangers


def nodes_at(place, cluster):
    if place in ("all", "single"):
        return cluster.nodes
    leader = cluster.leader()
    if place == "leader":
        return [leader]
    return [next(node for node in cluster.nodes if node is not leader)]


def recover(cluster):
    """Does what an operator must do until all nodes serve, and returns the command that was needed, or None."""

    def still_absent():
        if wait_until(lambda: not cluster.absent_nodes(), RECOVERY_TIMEOUT):
            return []
        return cluster.absent_nodes()

    absent = still_absent()
    if not absent:
        return None
    with stopped(absent):
        log(f"restarting {[node.name for node in absent]}")
    absent = still_absent()
    if not absent:
        return "restart"
    helpers = [node for node in cluster.nodes if node not in absent]
    if len(helpers) > len(absent):
        log(f"replacing {absent[0].name}")
        absent[0].replace(helpers[0])
        if not still_absent():
            return "replace the member"
    return "restore a backup"


def count_lost(cluster, acknowledged):
    """A write is lost if any node that serves lacks it."""
    readable = [node for node in cluster.nodes if wait_until(node.serves, 5)]
    if not readable:
        return None
    lost = set()
    for node in readable:
        lost |= missing_at(node.address, acknowledged)
    log(f"lost, of {len(acknowledged)} acknowledged writes: {sorted(lost)}")
    return len(lost)


def run_cell(system, fault, place):
    run("ip", "link", "set", "lo", "up")
    cluster, strangers = found_cluster(system, fault, 1 if place == "single" else 3)
    writer = Writer([node.address for node in cluster.nodes])
    time.sleep(WARM_UP)
    nodes = nodes_at(place, cluster)
    with FAULTS[fault](nodes, strangers):
        log(f"the fault has begun on {[node.name for node in nodes]}")
        began = time.monotonic()
        # The fault outlasts each write that counts, so none is served because the fault has ended.
        time.sleep(MEASURED + WRITE_TIMEOUT)
    log("the fault has ended")
    command = recover(cluster)
    writer.stop()

    acknowledged = [write for write in writer.writes if write.cluster_id == cluster.id]
    tried = [write for write in writer.writes if began <= write.started < began + MEASURED]
    seconds = [write.seconds for write in tried if write.cluster_id == cluster.id]
    return Outcome(
        tried=len(tried),
        served=len(seconds),
        median_seconds=statistics.median(seconds) if seconds else None,
        lost=count_lost(cluster, acknowledged),
        taken_by_another_cluster=sum(write.cluster_id not in (None, cluster.id) for write in writer.writes),
        command=command,
    )


if __name__ == "__main__":
    system, fault, place = sys.argv[1:]
    outcome = run_cell(SYSTEMS[system], fault, place)
    Path("outcome.json").write_text(json.dumps(asdict(outcome)))
