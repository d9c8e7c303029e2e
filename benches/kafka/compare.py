"""Runs Kafka's performance tools against three systems in turn, and prints a table. `run` starts it."""

import argparse
import os
import random
import re
import shutil
import subprocess
import sys
import tempfile
import time
from collections import defaultdict
from contextlib import ExitStack
from pathlib import Path
from statistics import median

from nodes import Nodes, eventually, free_addresses

JARS = os.environ["WORK"] + "/jars/*"
PARTITIONS = 3
# The size of a record in bytes, and the number of records in one round.
LOADS = [(100, 300_000), (1000, 40_000)]
ROUND_TRIPS = 1500
LOG_LINES = 100_000
# Quorate has then written its state, cut its log, and deleted the spare segments.
IDLE_SECONDS = 20
MIB = 1 << 20
# The heap and the collector of Kafka's start script.
BROKER = "java -Xms1G -Xmx1G -XX:+UseG1GC -XX:MaxGCPauseMillis=20 -XX:InitiatingHeapOccupancyPercent=35"
SETTINGS = """
process.roles=broker,controller
node.id={n}
controller.quorum.voters={voters}
controller.listener.names=CONTROLLER
listeners=PLAINTEXT://{address},CONTROLLER://{controller}
log.dirs={folder}/data-{n}
min.insync.replicas=2
offsets.topic.num.partitions=3
group.initial.rebalance.delay.ms=0
"""


class Cleanup(ExitStack):
    addCleanup = ExitStack.callback


def tool(name, *flags, check=True):
    # In so short a run, the optimizing compiler would only take processor time from the servers.
    java = ["java", "-Xmx512M", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1"]
    command = [*java, "-cp", JARS, name, *map(str, flags)]
    ended = subprocess.run(command, capture_output=True, text=True, timeout=600)
    assert not check or ended.returncode == 0, ended.stdout + ended.stderr
    return ended.stdout


def write_logs(file):
    """Access logs in JSON, the same in each run."""
    draw = random.Random(1)
    agents = [f"Mozilla/5.0 ({system}) AppleWebKit/537.36 Chrome/131.0" for system in ("X11; Linux", "Windows NT 10.0")]
    with file.open("w") as out:
        for n in range(LOG_LINES):
            service, status = draw.choice(["orders", "payments", "stock"]), draw.choice([200] * 8 + [404, 500])
            out.write(
                f'{{"time":"2026-12-30T10:{n // 6000:02}:{n // 100 % 60:02}.{n % 100:02}0Z","level":"INFO",'
                f'"service":"{service}","host":"{service}-{draw.randrange(4)}.shop.svc.cluster.local",'
                f'"trace":"{draw.getrandbits(64):016x}","message":"request completed","method":"GET",'
                f'"path":"/api/v1/{service}/{draw.randrange(100_000)}","status":{status},'
                f'"duration_ms":{draw.randrange(500)},"agent":"{draw.choice(agents)}"}}\n'
            )


def disk_bytes(folder):
    """The size of one node's files with the logs' records, and the disk space of all its files."""
    (node,) = [*folder.glob("node-1"), *folder.glob("data-1")]
    records = [*node.glob("state/rows"), *node.glob("logs-*/*.log")]
    return sum(file.stat().st_size for file in records), sum(file.stat().st_blocks * 512 for file in node.rglob("*"))


def quorate(cleanup):
    nodes = Nodes(cleanup, "kafka")
    return list(nodes.addresses.values()), nodes.nodes, nodes.directory


def kafka(cleanup):
    folder = Path(tempfile.mkdtemp(dir=os.environ["WORK"]))
    free, processes = free_addresses(6), []
    voters = ",".join(f"{n}@{address}" for n, address in enumerate(free[3:]))
    for n, (address, controller) in enumerate(zip(free[:3], free[3:])):
        file = folder / f"{n}.properties"
        own = {"n": n, "address": address, "controller": controller}
        file.write_text(SETTINGS.format(voters=voters, folder=folder, **own))
        tool("kafka.tools.StorageTool", "format", "-t", "QuorateBenchmarkKafkaA", "-c", file)
        command = [*BROKER.split(), "-cp", JARS, "kafka.Kafka", file]
        processes.append(subprocess.Popen(command, stderr=subprocess.DEVNULL))
        cleanup.callback(processes[-1].wait)
        cleanup.callback(processes[-1].kill)
    return free[:3], processes, folder


class Tools:
    """Kafka's tools with their default settings, which include acks=all and idempotence."""

    def __init__(self, addresses, topic_flags):
        self.servers, self.topic_flags = ",".join(addresses), topic_flags

    def run(self, name, topic, *flags, check=True):
        flags = ["--bootstrap-server", self.servers, "--topic", topic, *flags]
        return tool(f"org.apache.kafka.tools.{name}", *flags, check=check)

    def create(self, topic, partitions):
        flags = ["--create", "--partitions", partitions, "--replication-factor", 3, *self.topic_flags]
        eventually(topic, lambda: "Created" in self.run("TopicCommand", topic, *flags, check=False))

    def produce(self, topic, count, *payload):
        flags = ["--num-records", count, "--throughput", -1, *payload]
        last = self.run("ProducerPerformance", topic, *flags).splitlines()[-1]
        sent, rate = re.match(r"(\d+) records sent, ([\d.]+) records/sec", last).groups()
        assert int(sent) == count, last
        return float(rate)

    def consume(self, topic, count):
        lines = self.run("ConsumerPerformance", topic, "--num-records", count).splitlines()
        figures = dict(zip(lines[0].split(", "), lines[-1].split(", ")))
        assert int(figures["data.consumed.in.nMsg"]) >= count, lines
        return float(figures["fetch.nMsg.sec"])

    def received_bytes(self, topic, count):
        metrics = self.run("ConsumerPerformance", topic, "--num-records", count, "--print-metrics")
        return float(re.search(r"consumer-metrics:incoming-byte-total:\S*\s*: ([\d.]+)", metrics)[1])

    def latency(self, topic, count):
        flags = ["--num-records", count, "--producer-acks", "all", "--record-size", 100]
        found = re.search(r"(?s)latency: ([\d.]+) ms.* 99th = (\d+)", self.run("EndToEndLatency", topic, *flags))
        return float(found[1]), float(found[2])


def measure_logs(start, topic_flags):
    with Cleanup() as cleanup:
        addresses, _, folder = start(cleanup)
        tools, file = Tools(addresses, topic_flags), folder / "logs.jsonl"
        write_logs(file)
        tools.create("logs", PARTITIONS)
        tools.produce("logs", LOG_LINES, "--payload-file", file, "--command-property", "compression.type=zstd")
        received = tools.received_bytes("logs", LOG_LINES)
        time.sleep(IDLE_SECONDS)
        stored, allocated = disk_bytes(folder)
    shutil.rmtree(folder)
    return {
        "logs with zstd, MiB stored by one node": stored / MIB,
        "logs with zstd, MiB of its whole directory": allocated / MIB,
        "logs with zstd, MiB that a consumer receives": received / MIB,
    }


def measure_rates(start, topic_flags, rounds, scale):
    figures = defaultdict(list)
    with Cleanup() as cleanup:
        addresses, processes, folder = start(cleanup)
        tools = Tools(addresses, topic_flags)
        tools.create("latency", 1)
        for size, _ in LOADS:
            tools.create(f"bytes-{size}", PARTITIONS)
        # The first round warms up the JVMs and the caches, and does not count.
        for _ in range(1 + rounds):
            for size, count in LOADS:
                topic, count = f"bytes-{size}", int(count * scale)
                rate = tools.produce(topic, count, "--record-size", size)
                figures[f"produced records/s of {size} bytes"].append(rate)
                figures[f"consumed records/s of {size} bytes"].append(tools.consume(topic, count))
            mean, high = tools.latency("latency", int(ROUND_TRIPS * scale))
            figures["producer to consumer, mean in ms"].append(mean)
            figures["producer to consumer, 99th percentile in ms"].append(high)
        states = [Path(f"/proc/{process.pid}/status").read_text() for process in processes]
        peak = sum(int(re.search(r"VmHWM:\s*(\d+)", state)[1]) for state in states) / 1024
    shutil.rmtree(folder)
    print(start.__name__, *topic_flags, dict(figures), file=sys.stderr)
    medians = {name: median(values[1:]) for name, values in figures.items()}
    return medians | {"peak resident memory of three processes in MiB": peak}


def main():
    parser = argparse.ArgumentParser()
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--scale", type=float, default=1, help="multiplies the numbers of records")
    parser.add_argument("--only", choices=["logs", "rates"])
    parser.add_argument("--without-kafka", action="store_true")
    flags = parser.parse_args()
    systems = {"Quorate": (quorate, [])}
    if not flags.without_kafka:
        systems["Kafka with syncs"] = (kafka, ["--config", "flush.messages=1"])
        systems["Kafka without syncs"] = (kafka, [])
    ours, *others = [
        ({} if flags.only == "rates" else measure_logs(*system))
        | ({} if flags.only == "logs" else measure_rates(*system, flags.rounds, flags.scale))
        for system in systems.values()
    ]
    print("| | Quorate |" + "".join(f" {name} | ratio |" for name in list(systems)[1:]))
    print("|---|--:|" + "--:|--:|" * len(others))
    for name, own in ours.items():
        places = 2 if "mean" in name or "logs" in name else 0
        cells = [f" {other[name]:,.{places}f} | {own / max(other[name], 0.01):.2f} |" for other in others]
        print(f"| {name} | {own:,.{places}f} |{''.join(cells)}")


main()
