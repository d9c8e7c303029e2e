"""A cluster of real nodes with one further listener, for parts that are written in Python."""

import json
import os
import socket
import subprocess
import tempfile
import time
from pathlib import Path

PROGRAM = os.environ["QUORATE_PROGRAM"]
# The limit of each wait, in seconds. It is long, because a busy machine must not fail a test.
PATIENCE = 60


def eventually(what, attempt):
    """Repeats `attempt` until it returns a true value."""
    deadline = time.monotonic() + PATIENCE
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


class Nodes:
    """Nodes that end with the test. `addresses` has each one's listener `flag`, by its id."""

    def __init__(self, test, count, flag):
        self.folder = Path(tempfile.mkdtemp(dir=os.environ["WORK"]))
        self.ids, self.processes = range(1, count + 1), {}
        free = iter(free_addresses(4 * count))
        flags = ["--listen", "--peer-listen", "--admin-listen", flag]
        self.flags = {n: dict(zip(flags, free)) for n in self.ids}
        self.addresses = {n: self.flags[n][flag] for n in self.ids}
        test.addCleanup(lambda: [self.kill(n) for n in list(self.processes)])
        for n in self.ids:
            self.start(n)
        self.leader()

    def start(self, n):
        members = ",".join(f"{m}={self.flags[m]['--peer-listen']}" for m in self.ids)
        command = [PROGRAM, "node", f"--id={n}", f"--data-dir=node-{n}", "--bootstrap"]
        command += [f"--initial-cluster={members}", *map("=".join, self.flags[n].items())]
        with open(self.folder / f"node-{n}.log", "a") as log:
            self.processes[n] = subprocess.Popen(command, cwd=self.folder, stdout=log, stderr=log)

    def kill(self, n):
        process = self.processes.pop(n)
        process.kill()
        process.wait()

    def run(self, *arguments, text="", check=True):
        """Runs the command line, with `text` as its input."""
        endpoints = ",".join(self.flags[n]["--listen"] for n in self.processes)
        command = [PROGRAM, "--endpoints", endpoints, "--timeout", f"{PATIENCE}s", *arguments]
        ended = subprocess.run(command, cwd=self.folder, input=text, capture_output=True, text=True)
        assert not check or ended.returncode == 0, ended
        return ended

    def leader(self):
        def running():
            status = json.loads(self.run("-o", "proto-json", "status", check=False).stdout or "{}")
            leader = int(status.get("leaderId", 0))
            return leader in self.processes and leader

        return eventually("a leader", running)
