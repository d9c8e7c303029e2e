"""Quorate and etcd with default settings, under the same supervisor.

Each gets the flag that founds a cluster only at its first start. The ports are fixed, because each cell has a network
namespace of its own.
"""

import os
import shutil
import subprocess
import threading
import time
from contextlib import contextmanager

from client import NO_CLUSTER, CallFailed, call, cluster_id_of, log, pair

# As `RestartSec` in deploy/systemd/quorate.service.
RESTART_SECONDS = 2
START_TIMEOUT = 60


def wait_until(condition, timeout):
    """Returns the first true value of `condition`, or its last value."""
    deadline = time.monotonic() + timeout
    while not (value := condition()) and time.monotonic() < deadline:
        time.sleep(0.25)
    return value


class Quorate:
    log_folder = "wal"

    def command(self, node, is_founding):
        members = ",".join(f"{member.id}={member.peer_address}" for member in node.cluster.nodes)
        command = [os.environ["QUORATE_PROGRAM"], "node", "--data-dir", node.data, "--initial-cluster", members]
        command += ["--listen", self.native_address(node), "--admin-listen", f"127.0.0.1:742{node.id}"]
        command += ["--peer-listen", node.peer_address, "--etcd-listen", node.address]
        return [*command, "--bootstrap"] if is_founding else command

    def native_address(self, node):
        return f"127.0.0.1:740{node.id}"

    def replace_member(self, node, helper):
        command = [os.environ["QUORATE_PROGRAM"], "--endpoints", self.native_address(helper)]
        if subprocess.run([*command, "cluster", "replace", str(node.id)]).returncode != 0:
            raise CallFailed("`cluster replace` failed")


class Etcd:
    log_folder = "member/wal"

    def command(self, node, is_founding):
        members = ",".join(f"{member.id}=http://{member.peer_address}" for member in node.cluster.nodes)
        client_url = f"http://{node.address}"
        peer_url = f"http://{node.peer_address}"
        command = [os.environ["ETCD_PROGRAM"], "--name", str(node.id), "--data-dir", node.data]
        command += ["--listen-client-urls", client_url, "--advertise-client-urls", client_url]
        command += ["--listen-peer-urls", peer_url, "--initial-advertise-peer-urls", peer_url]
        command += ["--initial-cluster", members, "--initial-cluster-token", node.cluster.name]
        return [*command, "--initial-cluster-state", "new" if is_founding else "existing"]

    def replace_member(self, node, helper):
        urls = [f"http://{node.peer_address}"]
        for member in call(helper.address, "cluster/member/list", {})["members"]:
            if member["peerURLs"] == urls:
                call(helper.address, "cluster/member/remove", {"ID": member["ID"]})
        call(helper.address, "cluster/member/add", {"peerURLs": urls})


SYSTEMS = {"quorate": Quorate(), "etcd": Etcd()}


class Node:
    """A process with its supervisor. `home` is the mount point of its disk."""

    def __init__(self, cluster, id, disk, home):
        self.cluster = cluster
        self.id = id
        self.name = f"{cluster.name}-{id}"
        self.disk = disk
        self.home = home
        self.data = home / "data"
        self.log_folder = self.data / cluster.system.log_folder
        self.address = f"127.0.0.1:743{id}"
        self.peer_address = f"127.0.0.1:741{id}"
        home.mkdir()
        disk.mount(home)

    def start(self, is_founding=False):
        self.is_stopping = threading.Event()
        self.supervisor = threading.Thread(target=self.supervise, args=(is_founding,), daemon=True)
        self.supervisor.start()

    def supervise(self, is_founding):
        while not self.is_stopping.is_set():
            with open(f"{self.name}.log", "a") as output:
                # Both programs read settings from variables, so they get none.
                command = self.cluster.system.command(self, is_founding)
                self.process = subprocess.Popen(command, env={}, stdout=output, stderr=output)
            is_founding = False
            while self.process.poll() is None:
                if self.is_stopping.wait(0.1):
                    self.process.kill()
                    self.process.wait()
            log(f"{self.name} ended with status {self.process.returncode}")
            self.is_stopping.wait(RESTART_SECONDS)

    def serves(self):
        """Whether the node accepts a write and answers a linearizable read, as a member of its own cluster."""
        probe = pair("probe")
        try:
            call(self.address, "kv/put", probe)
            answer = call(self.address, "kv/range", {"key": probe["key"]})
        except CallFailed:
            return False
        return cluster_id_of(answer) == self.cluster.id

    def status(self):
        return call(self.address, "maintenance/status", {})

    def leads(self):
        status = self.status()
        return status.get("leader") == status["header"]["member_id"]

    def replace(self, helper):
        """Asks `helper` for a new member in place of this one, and starts it with an empty directory."""

        def is_replaced():
            try:
                self.cluster.system.replace_member(self, helper)
            except CallFailed as error:
                log(f"{self.name} is not replaced: {error}")
                return False
            return True

        with stopped([self]):
            if subprocess.run(["mountpoint", "--quiet", self.log_folder]).returncode == 0:
                subprocess.run(["umount", self.log_folder], check=True)
            shutil.rmtree(self.data)
            wait_until(is_replaced, START_TIMEOUT)


def kill(nodes):
    for node in nodes:
        node.is_stopping.set()
    for node in nodes:
        node.supervisor.join()


@contextmanager
def stopped(nodes):
    """Kills the nodes, and starts them again after the block."""
    kill(nodes)
    yield
    for node in nodes:
        node.start()


class Cluster:
    """Founds a cluster with one node for each disk, and waits until all serve."""

    def __init__(self, system, name, disks, folder):
        self.system = system
        self.name = name
        self.nodes = [Node(self, id, disk, folder / f"{name}-{id}") for id, disk in enumerate(disks, start=1)]
        for node in self.nodes:
            node.start(is_founding=True)
        self.id = wait_until(self.read_id, START_TIMEOUT)
        assert self.id, f"the cluster {name} was not founded"
        assert wait_until(lambda: not self.absent_nodes(), START_TIMEOUT), f"the cluster {name} does not serve"

    def read_id(self):
        try:
            id = cluster_id_of(self.nodes[0].status())
        except CallFailed:
            return None
        return None if id == NO_CLUSTER else id

    def absent_nodes(self):
        return [node for node in self.nodes if not node.serves()]

    def leader(self):
        leaders = wait_until(lambda: [node for node in self.nodes if node.leads()], START_TIMEOUT)
        return leaders[0]
