"""Kafka's verifiable producer and two verifiable consumers work while the leader is killed."""

import json
import subprocess
import threading
import unittest
from collections import defaultdict

from brokers import JAVA, Brokers
from nodes import TIMEOUT, eventually

KILLS = 10
PARTITIONS = 4
# So many records are acknowledged and consumed between two kills.
PROGRESS = 1000


class Tool:
    """One of Kafka's tools. `reports` has its lines of JSON by their name."""

    def __init__(self, test, brokers, name, *flags):
        command = [*JAVA, f"org.apache.kafka.tools.{name}", "--topic", "numbers", *flags]
        command += ["--bootstrap-server", brokers.servers]
        self.process = subprocess.Popen(command, stdout=subprocess.PIPE)
        test.addCleanup(self.process.kill)
        self.reports = defaultdict(list)
        self.reader = threading.Thread(target=self.read, daemon=True)
        self.reader.start()

    def read(self):
        with self.process.stdout as lines:
            for report in map(json.loads, lines):
                self.reports[report["name"]].append(report)

    def stop(self):
        self.process.terminate()
        self.process.wait(TIMEOUT)
        self.reader.join()


def place(report):
    return report["partition"], report["offset"], int(report["value"])


class Failover(unittest.TestCase):
    def test_no_record_is_lost_repeated_or_reordered_while_the_leader_is_killed_ten_times(self):
        brokers = Brokers(self)
        brokers.create("numbers", PARTITIONS)
        flags = ["--group-id", "readers", "--verbose"]
        consumers = [Tool(self, brokers, "VerifiableConsumer", *flags) for _ in range(2)]

        def shares():
            assigned = [consumer.reports["partitions_assigned"] for consumer in consumers]
            return [len(reports[-1]["partitions"]) for reports in assigned if reports]

        eventually("a balanced group", lambda: shares() == [PARTITIONS // 2] * 2)
        # The tool turns retries off, and with them idempotence. This restores the client's default.
        settings = brokers.directory / "producer.properties"
        settings.write_text("retries=2147483647\n")
        flags = ["--throughput", "1000", "--repeating-keys", "64", "--command-config", settings]
        producer = Tool(self, brokers, "VerifiableProducer", *flags)
        acknowledged = producer.reports["producer_send_success"]
        consumed = [consumer.reports["record_data"] for consumer in consumers]

        def progress():
            goal = len(acknowledged) + PROGRESS
            eventually("more records", lambda: sum(map(len, consumed)) >= goal)

        for _ in range(KILLS):
            progress()
            leader = brokers.leader()
            leader.kill()
            progress()
            leader.start()
        producer.stop()
        eventually("the last record", lambda: sum(map(len, consumed)) >= len(acknowledged))
        for consumer in consumers:
            consumer.stop()

        self.assertEqual(producer.reports["producer_send_error"], [])
        sent = sorted(map(place, acknowledged))
        self.assertEqual(sorted(value for *_, value in sent), list(range(len(sent))))
        self.assertEqual(sorted(place(report) for own in consumed for report in own), sent)
        for partition in range(PARTITIONS):
            offsets, values = zip(*(rest for of, *rest in sent if of == partition))
            self.assertEqual(list(offsets), list(range(len(offsets))))
            self.assertEqual(list(values), sorted(values))
            for own in consumed:
                offsets = [report["offset"] for report in own if report["partition"] == partition]
                self.assertEqual(offsets, sorted(offsets))
        rebalances = [len(consumer.reports["partitions_assigned"]) for consumer in consumers]
        print(f"{len(sent)} records, {KILLS} kills, assignments of each consumer: {rebalances}")


unittest.main()
