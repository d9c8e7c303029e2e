"""The Python client's test cluster with one further listener, for parts that are written in Python."""

import os
import shutil
import socket
import subprocess
import tempfile
import time

from quorate.testing import Cluster

PROGRAM = os.environ["QUORATE_PROGRAM"]
# The limit of each wait, in seconds. It is long, because a busy machine must not fail a test.
TIMEOUT = 60


def eventually(what, attempt):
    """Repeats `attempt` until it returns a true value."""
    deadline = time.monotonic() + TIMEOUT
    while not (value := attempt()):
        assert time.monotonic() < deadline, f"gave up waiting for {what}"
        time.sleep(0.05)
    return value


def free_addresses(count):
    sockets = [socket.create_server(("127.0.0.1", 0)) for _ in range(count)]
    addresses = [f"127.0.0.1:{held.getsockname()[1]}" for held in sockets]
    for held in sockets:
        held.close()
    return addresses


class Nodes(Cluster):
    """Nodes that end with the test. `addresses` has each one's address of `listener`, by its id."""

    def __init__(self, test, listener, count=3, flags=()):
        super().__init__(count, flags=flags, listeners=[listener], directory=tempfile.mkdtemp(dir=os.environ["WORK"]))
        self.__enter__()
        test.addCleanup(self.__exit__)
        self.addresses = {node.id: node.listeners[listener] for node in self.nodes}

    def node(self, id):
        return self.nodes[id - 1]

    def running(self):
        return [node for node in self.nodes if node.pid]

    def restore(self, backup):
        """Replaces the cluster by one from a backup, at the same addresses."""
        for node in self.nodes:
            node.kill()
            shutil.rmtree(self.directory / f"node-{node.id}")
        self._flags = ["--restore", self.directory / backup]
        self.heal()

    def run(self, *arguments, text="", check=True):
        """Runs the command line, with `text` as its input."""
        endpoints = ",".join(node.address for node in self.running())
        command = [PROGRAM, "--endpoints", endpoints, "--timeout", f"{TIMEOUT}s", *arguments]
        ended = subprocess.run(command, cwd=self.directory, input=text, capture_output=True, text=True)
        assert not check or ended.returncode == 0, ended
        return ended
