"""Runs three nodes and their clients as processes, and reads what the nodes use from /proc.

A thread samples their memory, and ends the run before the disk is short. No process or file outlives the run.
"""

import collections
import json
import os
import pathlib
import random
import shutil
import signal
import subprocess
import tempfile
import threading
import time
import urllib.request

PROGRAM = os.environ["QUORATE_PROGRAM"]
NODES = [1, 2, 3]
# The limit of each wait, in seconds.
TIMEOUT = 3600


def numbers(pid, file):
    """The fields of a file with lines such as `name: 12 kB`."""
    lines = [line.split() for line in pathlib.Path(f"/proc/{pid}/{file}").read_text().splitlines()]
    return {words[0].rstrip(":"): int(words[1]) for words in lines if len(words) > 1 and words[1].isdigit()}


def usage(pid):
    """The processor time of a process in seconds, and the bytes that it has read from the disk and written to it."""
    stat, io = pathlib.Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split(), numbers(pid, "io")
    user, system = (int(ticks) / os.sysconf("SC_CLK_TCK") for ticks in stat[11:13])
    return collections.Counter(user=user, processor=user + system, read=io["read_bytes"], written=io["write_bytes"])


class Cluster:
    def __init__(self, parent, free_min):
        self.parent, self.free_min = parent, free_min
        self.host = f"127.{random.randint(1, 254)}.{random.randint(1, 254)}.1"
        self.nodes, self.processes, self.samples = {}, [], []
        self.ended = threading.Event()

    def __enter__(self):
        for number in [signal.SIGINT, signal.SIGTERM, signal.SIGHUP]:
            signal.signal(number, signal.default_int_handler)
        self.directory = pathlib.Path(tempfile.mkdtemp(prefix="quorate-size-", dir=self.parent))
        threading.Thread(target=self.watch, daemon=True).start()
        return self

    def __exit__(self, kind, error, trace):
        for number in [signal.SIGINT, signal.SIGTERM, signal.SIGHUP]:
            signal.signal(number, signal.SIG_IGN)
        self.ended.set()
        for process in self.processes:
            process.kill()
            process.wait()
        logs = {log.name: log.read_text().splitlines() for log in self.directory.glob("*.log")}
        shutil.rmtree(self.directory)
        if isinstance(error, Exception):
            for name, lines in sorted(logs.items()):
                print(f"the end of {name}:", *lines[-15:], sep="\n")

    def watch(self):
        while not self.ended.wait(0.25):
            if shutil.disk_usage(self.parent).free < self.free_min:
                print("the free space is below --keep-free-gb; ending the run", flush=True)
                return os.kill(os.getpid(), signal.SIGINT)
            for process in list(self.nodes.values()):
                try:
                    status = numbers(process.pid, "status")
                    self.samples.append((status["RssAnon"] * 1024, status["VmRSS"] * 1024))
                except (OSError, KeyError):
                    pass  # The node is being restarted.

    def take_memory(self):
        """The most anonymous and resident bytes of any node since the last call."""
        self.eventually("memory is sampled", lambda: self.samples)
        samples, self.samples = self.samples, []
        return [max(column) for column in zip(*samples)]

    def usage(self):
        return sum((usage(process.pid) for process in self.nodes.values()), collections.Counter())

    def data(self, node):
        return self.directory / f"node{node}"

    def disk_bytes(self):
        """The space that the largest node takes."""
        # du fails if a file disappears meanwhile, but still prints the sums.
        sums = subprocess.run(["du", "-sk", *map(self.data, NODES)], capture_output=True, text=True).stdout
        return max(int(line.split()[0]) for line in sums.splitlines()) * 1024

    def spawn(self, *arguments, **streams):
        command = [PROGRAM, *map(str, arguments)]
        self.processes.append(subprocess.Popen(command, cwd=self.directory, env={}, text=True, start_new_session=True, **streams))
        return self.processes[-1]

    def start(self, node, *flags):
        founders = ",".join(f"{founder}={self.host}:741{founder}" for founder in NODES)
        with open(self.directory / f"node{node}.log", "a") as log:
            # The daily scrub would begin during the measurements.
            self.nodes[node] = self.spawn(
                "node", "--data-dir", self.data(node), "--initial-cluster", founders, "--scrub-interval", "0",
                "--listen", f"{self.host}:740{node}", "--peer-listen", f"{self.host}:741{node}",
                "--admin-listen", f"{self.host}:742{node}", *flags, stdout=log, stderr=log,
            )  # fmt: skip

    def stop(self, node, number):
        process = self.nodes.pop(node)
        process.send_signal(number)
        assert process.wait(TIMEOUT) == 0 or number == signal.SIGKILL, f"node {node} has failed"

    def begin(self, *arguments):
        """Starts a command of the command line, and returns a function that waits for its output."""
        endpoints = ",".join(f"{self.host}:740{node}" for node in NODES)
        process = self.spawn("--endpoints", endpoints, "--timeout", "60s", "-o", "json", *arguments, stdout=subprocess.PIPE)

        def finish():
            output = process.communicate(timeout=TIMEOUT)[0]
            assert process.returncode == 0, f"{arguments} has failed: {output}"
            return json.loads(output)

        return finish

    def quorate(self, *arguments):
        return self.begin(*arguments)()

    def readiness(self, node):
        """What a node reports if it is ready; otherwise None."""
        try:
            opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
            with opener.open(f"http://{self.host}:742{node}/readyz", timeout=10) as response:
                return json.load(response)
        except OSError:
            return None

    def await_caught_up(self):
        """Waits until all nodes are ready, and have applied what is committed now."""
        commit = max(self.eventually(f"node {node} is ready", lambda: self.readiness(node))["commit_index"] for node in NODES)
        for node in NODES:
            self.eventually(f"node {node} has caught up", lambda: (self.readiness(node) or {}).get("applied_index", -1) >= commit)

    def eventually(self, what, attempt, pause=0.02):
        """Repeats `attempt` until it returns a true value."""
        deadline = time.monotonic() + TIMEOUT
        while not (value := attempt()):
            assert all(process.poll() is None for process in self.nodes.values()), "a node has ended"
            assert time.monotonic() < deadline, f"gave up waiting until {what}"
            time.sleep(pause)
        return value
