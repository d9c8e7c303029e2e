"""A session cluster of Flink in separate JVMs: a job manager, two task managers and the SQL gateway."""

import json
import os
import re
import subprocess
import tempfile
import urllib.error
import urllib.request
from decimal import Decimal
from pathlib import Path

from nodes import eventually, free_addresses

MAIN = {
    "job-manager": "runtime.entrypoint.StandaloneSessionClusterEntrypoint",
    "task-manager": "runtime.taskexecutor.TaskManagerRunner",
    "gateway": "table.gateway.SqlGateway",
}
# Flink's start scripts would compute the sizes of memory.
SETTINGS = """
jobmanager.rpc.address: 127.0.0.1
jobmanager.bind-host: 127.0.0.1
jobmanager.rpc.port: {}
rest.address: 127.0.0.1
rest.bind-address: 127.0.0.1
rest.port: {}
sql-gateway.endpoint.rest.address: 127.0.0.1
sql-gateway.endpoint.rest.bind-address: 127.0.0.1
sql-gateway.endpoint.rest.port: {}
io.tmp.dirs: {folder}
execution.checkpointing.dir: file://{folder}/checkpoints
heartbeat.interval: 1 s
parallelism.default: 2
taskmanager.host: 127.0.0.1
taskmanager.bind-host: 127.0.0.1
taskmanager.numberOfTaskSlots: {slots}
taskmanager.cpu.cores: 1
taskmanager.memory.task.heap.size: 512m
taskmanager.memory.managed.size: 256m
taskmanager.memory.network.min: 64m
taskmanager.memory.network.max: 64m
taskmanager.memory.framework.heap.size: 128m
taskmanager.memory.framework.off-heap.size: 128m
taskmanager.memory.task.off-heap.size: 0m
taskmanager.memory.jvm-metaspace.size: 256m
taskmanager.memory.jvm-overhead.min: 192m
taskmanager.memory.jvm-overhead.max: 192m
"""


def call(url, body=None, method=None):
    data = body if body is None else json.dumps(body).encode()
    request = urllib.request.Request(url, data, {"Content-Type": "application/json"}, method=method)
    try:
        with urllib.request.urlopen(request, timeout=120) as response:
            return json.load(response, parse_float=Decimal)
    except urllib.error.HTTPError as error:
        lines = error.read().decode().split("\\n")
        causes = [line for line in lines if line.startswith("Caused by")] or lines[:1]
        raise RuntimeError("\n".join(causes[-2:])) from None


def reachable(url):
    try:
        return call(url)
    except (OSError, RuntimeError):
        return {}


class Flink:
    """Ends with the test."""

    def __init__(self, test, slots=1):
        self.folder = Path(tempfile.mkdtemp(dir=os.environ["WORK"]))
        ports = [address.split(":")[1] for address in free_addresses(3)]
        (self.folder / "config.yaml").write_text(SETTINGS.format(*ports, folder=self.folder, slots=slots))
        self.rest, self.gateway = (f"http://127.0.0.1:{port}" for port in ports[1:])
        self.processes = []
        test.addCleanup(lambda: [(process.kill(), process.wait()) for process in self.processes])
        self.start("job-manager")
        self.task_managers = [self.start("task-manager") for _ in range(2)]
        self.start("gateway")
        overview = f"{self.rest}/overview"
        eventually("two task managers", lambda: reachable(overview).get("taskmanagers") == 2)
        eventually("the gateway", lambda: reachable(f"{self.gateway}/v1/info"))

    def start(self, role):
        # The time zone shows whether a script depends on that of the machine.
        command = ["java", "-Xmx1g", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1"]
        command += ["-Duser.timezone=Asia/Kathmandu", "-Dfile.encoding=UTF-8"]
        command += [f"--add-opens=java.base/java.{package}=ALL-UNNAMED" for package in ("lang", "util")]
        command += ["-cp", os.environ["WORK"] + "/jars/*", f"org.apache.flink.{MAIN[role]}"]
        command += [] if role == "gateway" else ["--configDir", self.folder]
        environment = os.environ | {"FLINK_CONF_DIR": str(self.folder)}
        with open(self.folder / f"{role}-{len(self.processes)}.log", "w") as log:
            self.processes.append(subprocess.Popen(command, env=environment, stdout=log, stderr=log))
        return self.processes[-1]

    def run(self, script):
        """Runs a script in a new session, and returns the rows that its last statement leaves."""
        handle = call(f"{self.gateway}/v1/sessions", {})["sessionHandle"]
        session = f"{self.gateway}/v1/sessions/{handle}"
        script = re.sub(r"^--.*\n", "", script, flags=re.MULTILINE)
        try:
            for statement in script.strip().removesuffix(";").split(";\n"):
                started = call(f"{session}/statements", {"statement": statement})
                rows = self.rows(f"{session}/operations/{started['operationHandle']}/result/0")
            return rows
        finally:
            call(session, method="DELETE")

    def rows(self, url):
        rows = []

        def has_ended():
            nonlocal url
            page = call(url)
            for change in page.get("results", {}).get("data", []):
                adds = change["kind"] in ("INSERT", "UPDATE_AFTER")
                (rows.append if adds else rows.remove)(change["fields"])
            url = self.gateway + (page.get("nextResultUri") or "")
            return page["resultType"] == "EOS"

        eventually("the end of a statement", has_ended)
        return rows

    def checkpoints(self, job):
        """How many checkpoints a job has `completed`, and how often it was `restored` from one."""
        return call(f"{self.rest}/jobs/{job}/checkpoints")["counts"]
