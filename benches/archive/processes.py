"""Runs SeaweedFS, nodes, an archiver and a standby as processes, and calls the nodes through etcd's API as JSON."""

import base64
import http.client
import json
import os
import pathlib
import random
import re
import shutil
import socket
import subprocess
import tempfile
import time

QUORATE, ARCHIVE, WEED = (os.environ[f"{name}_PROGRAM"] for name in ["QUORATE", "ARCHIVE", "WEED"])
ENVIRONMENT = {"AWS_ACCESS_KEY_ID": "archiver", "AWS_SECRET_ACCESS_KEY": "secret-of-the-benchmark"}
# The limit of each wait, in seconds.
TIMEOUT = 900
FAILURES = (OSError, http.client.HTTPException)


def request(connection, method, path, body):
    connection.request(method, path, body)
    response = connection.getresponse()
    text = response.read()
    if response.status >= 300:
        raise http.client.HTTPException(f"{path}: {response.status} {text}")
    return text


class Etcd:
    def __init__(self, address):
        self.connection = http.client.HTTPConnection(address, timeout=TIMEOUT)

    def call(self, name, **fields):
        encoded = {field: base64.b64encode(value).decode() if isinstance(value, bytes) else value for field, value in fields.items()}
        return json.loads(request(self.connection, "POST", f"/v3/kv/{name}", json.dumps(encoded).encode()))

    def get(self, key):
        return base64.b64decode(self.call("range", key=key)["kvs"][0]["value"])

    def count(self):
        return int(self.call("range", key=b"\0", range_end=b"\0", count_only=True)["count"])


class Site:
    """Processes and files that end together. The logs stay after an error."""

    def __enter__(self):
        # The data must be on a disk, and /tmp may be in memory.
        self.directory = pathlib.Path(tempfile.mkdtemp(dir=os.environ.get("WORK", "/var/tmp")))
        self.host = f"127.{random.randint(1, 254)}.{random.randint(1, 254)}.1"
        self.processes, self.ports, self.nodes = [], set(), []
        return self

    def __exit__(self, kind, error, trace):
        self.kill(*self.processes)
        if error:
            print(f"the logs are in {self.directory}")
        else:
            shutil.rmtree(self.directory)

    def address(self):
        while True:
            with socket.create_server((self.host, 0)) as held:
                port = held.getsockname()[1]
            if port not in self.ports:
                self.ports.add(port)
                return f"{self.host}:{port}"

    def start(self, name, *command):
        with open(self.directory / f"{name}.log", "a") as log:
            self.processes.append(subprocess.Popen(command, cwd=self.directory, env=ENVIRONMENT, stdout=log, stderr=log))
        return self.processes[-1]

    def run(self, *command):
        ended = subprocess.run(command, cwd=self.directory, env=ENVIRONMENT, capture_output=True, text=True)
        assert ended.returncode == 0, ended
        return ended.stdout

    def kill(self, *processes):
        for process in processes:
            process.kill()
        for process in processes:
            process.wait()
        self.processes = [process for process in self.processes if process not in processes]

    def stop(self, process):
        process.terminate()
        assert process.wait() == 0, process.args
        self.processes.remove(process)

    def eventually(self, what, attempt, pause=0.2):
        """Repeats `attempt` until it returns a true value."""
        deadline = time.monotonic() + TIMEOUT
        while time.monotonic() < deadline:
            for process in self.processes:
                assert process.poll() is None, f"{process.args} has ended"
            try:
                if value := attempt():
                    return value
            except FAILURES:
                pass
            time.sleep(pause)
        raise TimeoutError(f"gave up waiting until {what}")

    def start_bucket(self):
        # The servers also listen on 127.0.0.1, so their default ports may be taken.
        addresses = {f"{server}.port{kind}": self.address() for server in ["master", "volume", "filer", "s3"] for kind in ["", ".grpc"]}
        self.start(
            "weed", WEED, "server", "-dir=.", f"-ip={self.host}", f"-ip.bind={self.host}", "-master.telemetry=false",
            "-master.volumeSizeLimitMB=1024", "-volume.max=100", "-filer", "-filer.localSocket=filer.sock",
            "-s3", f"-s3.ip.bind={self.host}", "-s3.localSocket=s3.sock", "-s3.port.iceberg=0",
            *(f"-{flag}={address.split(':')[1]}" for flag, address in addresses.items()),
        )  # fmt: skip
        for flag, method, path in [("filer.port", "PUT", "/buckets/archives/ready"), ("s3.port", "GET", "/status")]:
            self.eventually("S3 serves", lambda: [request(http.client.HTTPConnection(addresses[flag]), method, path, b"text")])
        self.s3 = ["--s3-endpoint", f"http://{addresses['s3.port']}"]
        self.source = ["--from", "s3://archives/bench", "--identity", "archive.key", *self.s3]

    def start_nodes(self, directories, *flags):
        """Returns once the first node has taken a write."""
        peers = [self.address() for _ in directories]
        clients, etcd = [self.address() for _ in peers], [self.address() for _ in peers]
        founders = ",".join(f"{position + 1}={peer}" for position, peer in enumerate(peers))
        self.nodes = [
            self.start(
                name, QUORATE, "node", "--id", str(position + 1), "--data-dir", name, "--bootstrap", "--initial-cluster", founders,
                "--listen", clients[position], "--peer-listen", peers[position], "--admin-listen", self.address(),
                "--etcd-listen", etcd[position], *flags,
            )
            for position, name in enumerate(directories)
        ]  # fmt: skip
        self.etcd, self.client = etcd[0], ["--endpoints", ",".join(clients), "--timeout", "60s"]
        self.eventually("the nodes take a write", lambda: Etcd(self.etcd).call("put", key=b"ready"), pause=0.02)

    def quorate(self, *arguments):
        return self.run(QUORATE, *self.client, *map(str, arguments))

    def start_archiver(self):
        key = self.run(ARCHIVE, "keygen", "archive.key").strip()
        self.archiver = self.start("archiver", ARCHIVE, "run", "--to", "s3://archives/bench", "--encrypt-to", key, *self.s3, *self.client)
        return self.await_archived()

    def await_archived(self):
        """Returns the index of a new write, once the archive has it."""
        etcd = Etcd(self.etcd)
        etcd.call("put", key=b"mark")
        index = int(json.loads(request(etcd.connection, "POST", "/v3/maintenance/status", b"{}"))["raftAppliedIndex"])
        # The index may be that of an archiver's own report, about which it sends no other.
        etcd.call("put", key=b"mark")
        self.eventually("the archive has caught up", lambda: self.archived_index() >= index, pause=0.5)
        return index

    def archived_index(self):
        found = re.search(r'"lastIndex": ?(\d+)', self.quorate("archive", "list", "-o", "jsonl"))
        return int(found[1]) if found else 0

    def standby_index(self):
        reports = re.findall(r'"index":(\d+)', (self.directory / "follow.log").read_text())
        return int(reports[-1]) if reports else 0
