"""An idempotent producer and consumers of each client keep running while the cluster is restored.

`send TOPIC` produces each line of its input, and prints it once it is acknowledged. `follow TOPIC [GROUP]`
prints the values. Without a position it skips to the end, as most clients do by default.
"""

import itertools
import os
import signal
import subprocess
import sys
import threading
import time
import unittest

import kafka
from brokers import JAVA, Brokers
from nodes import TIMEOUT, eventually

CLIENTS = {
    "librdkafka": [sys.executable, "-B", "client.py", "librdkafka"],
    "kafka-python": [sys.executable, "-B", "client.py", "kafka-python"],
    "java": [*JAVA, "Client"],
    "franz-go": [os.environ["WORK"] + "/franz-go"],
}
# Each client gets an empty response in this time. franz-go lets a fetch wait longest: 5 seconds.
IDLE_SECONDS = 6


class Program:
    """A running client. `lines` has what it has printed."""

    def __init__(self, test, brokers, *command):
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True, "bufsize": 1}
        self.process = subprocess.Popen(command, env=os.environ | {"SERVERS": brokers.servers}, **pipes)
        test.addCleanup(self.process.stdin.close)
        test.addCleanup(self.process.wait)
        test.addCleanup(self.process.kill)
        self.name, self.lines = " ".join(command[-3:]), []
        threading.Thread(target=self.read, daemon=True).start()

    def read(self):
        with self.process.stdout as lines:
            for line in lines:
                self.lines.append(line.strip())

    def expect(self, values):
        deadline = time.monotonic() + TIMEOUT
        while missing := [value for value in values if value not in self.lines]:
            assert self.process.poll() is None, f"{self.name} has ended"
            assert time.monotonic() < deadline, f"{self.name} lacks {len(missing)} of {len(values)}: {missing}"
            time.sleep(0.05)


class Restore(unittest.TestCase):
    def start(self, *command):
        return Program(self, self.brokers, *command)

    def send(self, count):
        values = [f"v{next(self.numbers)}" for _ in range(count)]
        print(*values, sep="\n", file=self.producer.process.stdin)
        return values

    def deliver(self, count):
        values = self.send(count)
        for program in self.producer, *self.consumers:
            program.expect(values)

    def add_consumer(self, *command):
        consumer = self.start(*command)
        eventually("a first record", lambda: self.producer.expect(self.send(1)) or time.sleep(0.2) or consumer.lines)
        self.consumers.append(consumer)

    def await_members(self):
        """A consumer that has dropped its member id after the last restore would look like a new one."""
        admin = self.brokers.admin()

        def have_members():
            groups = admin.describe_consumer_groups(["older", "younger"]).values()
            return all(group.result(TIMEOUT).members for group in groups)

        eventually("a member in each group", have_members)

    def restore(self, backup, count, are_overtaken, are_idle=False):
        """The consumers fetch before or after the producer has passed their old offsets."""
        self.deliver(30)
        if are_idle:
            time.sleep(IDLE_SECONDS)
        self.await_members()
        for consumer in self.consumers if are_overtaken else []:
            consumer.process.send_signal(signal.SIGSTOP)
        for node in self.brokers.nodes:
            node.kill()
        # The producer has to repeat the first of them.
        values = self.send(count)
        self.brokers.restore(backup)
        self.producer.expect(values)
        for consumer in self.consumers:
            consumer.process.send_signal(signal.SIGCONT)
        for consumer in self.consumers:
            consumer.expect(values)
        stored = [record.value().decode() for record in self.brokers.records("t")]
        self.assertEqual(stored[-count:], values)
        self.assertEqual(len(stored), len(set(stored)))

    def continues(self, client, *others, keeps_epoch=True):
        self.brokers, self.numbers, self.consumers = Brokers(self), itertools.count(), []
        self.brokers.create("t", 1)
        self.producer = self.start(*client, "send", "t")
        if keeps_epoch:
            self.add_consumer(*client, "follow", "t")
        self.add_consumer(*client, "follow", "t", "older")
        for command in others:
            self.add_consumer(*command, "-b", self.brokers.servers, "t")
        self.brokers.run("backup", "save", "first.qrb")
        self.add_consumer(*client, "follow", "t", "younger")
        self.restore("first.qrb", 300, are_overtaken=True, are_idle=True)
        self.brokers.run("backup", "save", "second.qrb")
        self.restore("second.qrb", 5, are_overtaken=False)
        self.restore("first.qrb", 500, are_overtaken=True)

    def test_librdkafka_and_kcat_skip_nothing_after_restores(self):
        self.continues(CLIENTS["librdkafka"], ["kcat", "-u", "-q", "-E", "-G", "kcat"])

    def test_kafka_python_skips_nothing_in_a_group_after_restores(self):
        self.continues(CLIENTS["kafka-python"], keeps_epoch=False)

    def test_kafka_python_forgets_its_epoch_while_it_waits(self):
        """So the guide tells you to stop it outside a group. Once this fails, the guide and the test above can include it."""
        brokers = Brokers(self)
        brokers.create("t", 1)
        producer = Program(self, brokers, *CLIENTS["kafka-python"], "send", "t")
        print("value", file=producer.process.stdin)
        consumer = kafka.KafkaConsumer("t", bootstrap_servers=brokers.servers.split(","), auto_offset_reset="earliest")
        self.addCleanup(consumer.close)

        def epoch():
            return consumer._subscription.assignment[kafka.TopicPartition("t", 0)].position.leader_epoch

        eventually("the record", lambda: consumer.poll(1000))
        self.assertGreaterEqual(epoch(), 0)
        eventually("a position without an epoch", lambda: not consumer.poll(1000) and epoch() == -1)

    def test_java_skips_nothing_after_restores(self):
        self.continues(CLIENTS["java"])

    def test_franz_go_skips_nothing_after_restores(self):
        self.continues(CLIENTS["franz-go"])


unittest.main()
