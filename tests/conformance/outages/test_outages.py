"""Cuts, half cuts and freezes the leader and a follower under other projects' clients.

A client prints the name of an activity whenever that succeeds, and `error ACTIVITY: ...` if it fails.
The test prints the longest pause of each client, and compares it with what the guides promise.
OUTAGES selects cases by their names, such as `leader-freeze`.
"""

import os
import subprocess
import sys
import tempfile
import threading
import time
import unittest
from collections import defaultdict
from contextlib import suppress

from confluent_kafka.admin import AdminClient, NewTopic
from quorate import QuorateError, pb
from quorate.testing import Cluster, eventually

WORK = os.environ["WORK"]
JAVA = ["java", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1", "-cp"]
TO, FROM = pb.lab.DIRECTION_TO_PEER, pb.lab.DIRECTION_FROM_PEER
CUTS = {"cut": [TO, FROM], "mute": [TO], "deaf": [FROM]}
CASES = [f"{role}-{fault}" for fault in [*CUTS, "freeze"] for role in ("leader", "follower")]
# All in seconds: the longest pause after a cut, the least length of a fault, and the limit of a start.
CUT_PAUSE_MAX = 15
FAULT_MIN = 20
START_TIMEOUT = 300
# The one exception: etcd's watches without `WithRequireLeader` stay at a node without a leader for this many seconds more.
LEADERLESS_TIMEOUT = 5
LEADERLESS_WATCHES = ("watch-0", "watch-1", "watch-2")
# Activities whose failures the application must expect: their outcome is unknown, or they are repeated.
MAY_FAIL = ("commit", "put", "get")


class Client:
    """A process. `frozen_pause_max` is its limit for a frozen node; None if it never leaves one."""

    def __init__(self, test, name, command, activities, frozen_pause_max, **variables):
        self.name, self.activities, self.frozen_pause_max = name, activities, frozen_pause_max
        self.times, self.errors = defaultdict(list), []
        # The seconds by which an activity may pause longer than the others.
        self.allowances = {}
        with open(f"{WORK}/{name}.log", "a") as log:
            pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": log}
            self.process = subprocess.Popen(command, env=os.environ | variables, text=True, **pipes)
        self.reader = threading.Thread(target=self.read, daemon=True)
        self.reader.start()
        test.addCleanup(self.kill)

    def kill(self):
        with self.process:
            self.process.kill()
            self.reader.join()

    def read(self):
        for line in self.process.stdout:
            if line.startswith("error "):
                self.errors.append(line.split(maxsplit=1)[1].strip())
            else:
                self.times[line.strip().partition("[")[0]].append(time.monotonic())

    def send_line(self):
        print(file=self.process.stdin, flush=True)

    def has_worked_since(self, start):
        return all(self.times[name][-1:] > [start] for name in self.activities)

    def pause(self, start):
        """The longest time since `start` in which one of the activities has not succeeded."""
        now, pauses = time.monotonic(), []
        for name in self.activities:
            times = [start, *(at for at in self.times[name] if at > start), now]
            pauses += [later - earlier - self.allowances.get(name, 0) for earlier, later in zip(times, times[1:])]
        return max(pauses)


class Outages(unittest.TestCase):
    def setUp(self):
        listeners = ["kafka", "etcd", "flagd", "http"]
        flags = ["--etcd-leaderless-timeout", f"{LEADERLESS_TIMEOUT}s"]
        self.cluster = Cluster(listeners=listeners, flags=flags, directory=tempfile.mkdtemp(dir=WORK)).__enter__()
        self.addCleanup(self.cluster.__exit__)
        # Each fault hits the node that the clients try first.
        self.victim, self.healthy, _ = self.cluster.nodes
        self.is_done = threading.Event()
        self.addCleanup(self.is_done.set)

    def addresses(self, listener):
        return [node.listeners[listener] for node in self.cluster.nodes]

    def quorate(self, *arguments, text=""):
        command = [os.environ["QUORATE_PROGRAM"], "--endpoints", self.healthy.address, *arguments]
        return subprocess.run(command, input=text, capture_output=True, text=True).returncode == 0

    def publish(self):
        """Changes the flag twice a second."""
        with self.healthy.client(timeout=2) as client:
            for version in range(1, sys.maxsize):
                flag = f"{{state: ENABLED, variants: {{a: {version}}}, defaultVariant: a}}"
                content = f"flags: {{version: {flag}}}".encode()
                request = pb.config.PublishRequest(name="flags/default", content=content, format=pb.config.FORMAT_YAML)
                with suppress(QuorateError):
                    client.call(request)
                if self.is_done.wait(0.5):
                    return

    def kafka_clients(self):
        """They begin with one address, and run through all faults."""
        admin = AdminClient({"bootstrap.servers": self.victim.listeners["kafka"]})
        eventually(lambda: len(admin.list_topics(timeout=60).brokers) == 3)
        librdkafka, java = [sys.executable, "-B", "records.py"], [*JAVA, f"{WORK}/jars/*:{WORK}/classes", "Records"]
        clients = []
        for name, command, settings, frozen_pause_max in [
            ("librdkafka", librdkafka, [], 90),
            ("librdkafka-tuned", librdkafka, ["socket.timeout.ms=10000"], 30),
            ("java", java, [], 45),
            ("java-tuned", java, ["request.timeout.ms=10000"], 30),
        ]:
            admin.create_topics([NewTopic(name, 1)])[name].result(60)
            command = [*command, name, f"bootstrap.servers={self.victim.listeners['kafka']}", *settings]
            clients.append(Client(self, name, command, ["produce", "consume", "commit"], frozen_pause_max))
        return clients

    def late_client(self, case):
        """It starts during a fault, and knows all nodes."""
        servers = "bootstrap.servers=" + ",".join(self.addresses("kafka"))
        return Client(self, "librdkafka-late", [sys.executable, "-B", "records.py", case, servers], ["produce"], 30)

    def spring_client(self):
        eventually(lambda: self.quorate("config", "publish", "spring/shop.yml", "-", "--format=yaml", text="shop.workers: 1"))
        uris = ",".join(f"http://{address}/config" for address in self.addresses("http"))
        command = [*JAVA, f"{WORK}/spring:{WORK}/spring/*", "shop.Shop", "--spring.main.web-application-type=none"]
        command += ["--spring.application.name=shop", "--spring.config.import=configserver:", f"--spring.cloud.config.uri={uris}"]
        client = Client(self, "spring-tuned", [*command, "--spring.cloud.config.request-read-timeout=5000"], ["Settings"], 30)

        def refresh():
            sent = 0
            while not self.is_done.wait(1):
                if len(client.times["Settings"]) > sent:
                    sent += 1
                    client.send_line()

        threading.Thread(target=refresh, daemon=True).start()
        return client

    def moving_clients(self):
        """They stay where a fault has sent them, so each case needs new ones."""
        host, port = ("ipv4:" + ",".join(self.addresses("flagd"))).rsplit(":", 1)
        flagd = {"FLAGD_RESOLVER": "in-process", "FLAGD_HOST": host, "FLAGD_SYNC_PORT": port}
        pings = flagd | {"FLAGD_KEEP_ALIVE_TIME_MS": "10000"}
        python, node = [sys.executable, "-B", "flags.py"], ["node", "flags.js"]
        etcd = [f"{WORK}/etcd-client", ",".join(self.addresses("etcd"))]
        calls = ["put", "get", *(f"watch-{n}" for n in range(6))]
        return [
            Client(self, "etcd", etcd, calls, None),
            Client(self, "etcd-tuned", [*etcd, "keepalive", "health"], calls, 30),
            Client(self, "flagd-python", python, ["flag"], 90, **flagd),
            Client(self, "flagd-node", node, ["flag"], None, **flagd),
            Client(self, "flagd-node-tuned", node, ["flag"], 50, **pings),
        ]

    def await_work(self, clients):
        start = time.monotonic()
        for client in clients:
            with self.subTest(client=client.name):
                eventually(lambda: client.has_worked_since(start), START_TIMEOUT)

    def inject(self, fault):
        if fault == "freeze":
            return self.victim.freeze()
        with self.victim.client() as client:
            for peer in self.cluster.nodes[1:]:
                for direction in CUTS[fault]:
                    link = pb.lab.LinkFault(peer_id=peer.id, direction=direction, drop=1)
                    client.call(pb.lab.AddLinkFaultRequest(fault=link, lease={"seconds": 600}))

    def run_case(self, case, lasting):
        role, fault = case.split("-")
        leader = self.victim if role == "leader" else self.healthy
        while self.cluster.leader() is not leader:
            self.quorate("cluster", "transfer", "--to", str(leader.id))
        moving = self.moving_clients()
        if fault != "freeze":
            for client in moving:
                client.allowances = dict.fromkeys(LEADERLESS_WATCHES, LEADERLESS_TIMEOUT)
        self.await_work(lasting + moving)
        start = time.monotonic()
        self.inject(fault)
        moving.append(self.late_client(case))
        limits = {client: client.frozen_pause_max if fault == "freeze" else CUT_PAUSE_MAX for client in lasting + moving}
        time.sleep(FAULT_MIN)
        for client, limit in limits.items():
            since = start + FAULT_MIN
            while limit and not client.has_worked_since(since) and client.pause(start) <= limit:
                time.sleep(0.1)
        for client, limit in limits.items():
            pause, errors, client.errors = client.pause(start), client.errors, []
            print(f"{case:16} {client.name:20} {pause:5.1f} s  {len(errors)} errors {sorted(set(errors))!s:.200}", flush=True)
            with self.subTest(case=case, client=client.name):
                self.assertLessEqual(pause, limit or pause)
                self.assertEqual([error for error in errors if not error.startswith(MAY_FAIL)], [])
                # Only the calls in flight may fail.
                self.assertLessEqual(sum(not error.startswith("commit") for error in errors), 4 if limit else len(errors))
        self.heal()
        self.await_work(moving)
        for client in moving:
            client.kill()

    def heal(self):
        self.victim.thaw()
        with self.victim.client() as client:
            client.call(pb.lab.ClearLinkFaultsRequest())
        self.cluster.heal()

    def test_clients_continue_at_another_node_and_lose_no_record(self):
        threading.Thread(target=self.publish, daemon=True).start()
        kafka = self.kafka_clients()
        lasting = [*kafka, self.spring_client()]
        for case in os.environ.get("OUTAGES", "").split() or CASES:
            self.run_case(case, lasting)
        for client in kafka:
            client.send_line()
            self.assertEqual(client.process.wait(START_TIMEOUT), 0, client.name)
            self.assertEqual([error for error in client.errors if not error.startswith(MAY_FAIL)], [])


unittest.main()
