"""Runs the settings and the commands of the guide, with other addresses."""

import os
import re
import shlex
import subprocess
import threading
import unittest
from pathlib import Path

from confluent_kafka import Consumer, Producer, TopicPartition
from confluent_kafka.admin import AlterConfigOpType, ConfigEntry, ConfigResource, NewPartitions

from brokers import JAVA, Brokers, Kafka, start
from nodes import TIMEOUT, eventually

GUIDE = Path(__file__).parents[3] / "docs/guides/kafka-move.md"
# The scripts of Kafka's distribution only start these classes.
SCRIPTS = {
    "connect-mirror-maker.sh": [*JAVA[:-1], os.environ["WORK"] + "/mirror/*", "org.apache.kafka.connect.mirror.MirrorMaker"],
    "kafka-consumer-groups.sh": [*JAVA, "org.apache.kafka.tools.consumer.group.ConsumerGroupCommand"],
    "kafka-topics.sh": [*JAVA, "org.apache.kafka.tools.TopicCommand"],
}
TOPICS = {
    "orders": (3, {"retention.ms": "86400000", "compression.type": "zstd", "segment.bytes": "10000000"}),
    "customers": (2, {"cleanup.policy": "compact", "min.cleanable.dirty.ratio": "0.1", "max.compaction.lag.ms": "86400000"}),
    "pictures": (1, {"max.message.bytes": "3000000"}),
    "empty": (4, {}),
}


def consumer(cluster, group):
    return Consumer({"bootstrap.servers": cluster.servers, "group.id": group, "auto.offset.reset": "earliest"})


def contents(cluster, topic):
    return [(each.partition(), each.timestamp(), each.key(), each.value(), each.headers()) for each in cluster.records(topic)]


class Application(threading.Thread):
    """Adds a numbered order to `sent` every 20 ms, and its consumer adds it to `billed`."""

    def __init__(self, cluster, sent, billed):
        super().__init__(daemon=True)
        self.cluster, self.sent, self.billed, self.is_producing = cluster, sent, billed, True
        self.start()

    def run(self):
        producer, billing = Producer({"bootstrap.servers": self.cluster.servers}), consumer(self.cluster, "billing")
        billing.subscribe(["orders"])
        while self.is_producing or set(self.billed) != set(self.sent):
            if self.is_producing:
                self.sent.append(order := b"order-%d" % len(self.sent))
                producer.produce("orders", order, key=order, headers=[("trace", order), ("none", None)])
                producer.flush(TIMEOUT)
            self.billed += [record.value() for record in billing.consume(1000, 0.02) if not record.error()]
        billing.close()

    def progress(self):
        goal = len(self.sent) + 100
        eventually("more invoices", lambda: len(self.billed) >= goal)

    def stop(self):
        self.is_producing = False
        self.join(TIMEOUT)
        assert not self.is_alive(), "the consumer has missed orders"


class Move(unittest.TestCase):
    def fill(self, kafka):
        """Writes records whose offsets a copy cannot keep. The group `audit` reads a part of them."""
        for topic, (partitions, settings) in TOPICS.items():
            kafka.create(topic, partitions, settings)
        producer = Producer({"bootstrap.servers": kafka.servers, "message.max.bytes": 3_000_000, "transactional.id": "old"})
        producer.init_transactions(TIMEOUT)
        for label, end in ("aborted", producer.abort_transaction), ("committed", producer.commit_transaction):
            producer.begin_transaction()
            for n in range(300):
                producer.produce("customers", f"{label}-{n}" if n % 10 else None, key=f"customer-{n}", partition=n % 2)
            producer.produce("pictures", os.urandom(2_000_000))
            producer.flush(TIMEOUT)
            end(TIMEOUT)
        # This record fits its topic only with compression.
        producer = Producer({"bootstrap.servers": kafka.servers, "message.max.bytes": 3_000_000, "compression.type": "gzip"})
        producer.produce("customers", bytes(1_500_000), key="large", partition=1, on_delivery=lambda error, _: self.assertIsNone(error))
        producer.flush(TIMEOUT)
        audit = consumer(kafka, "audit")
        [next_record] = [each for each in kafka.records("customers") if each.key() == b"customer-202"]
        audit.commit(offsets=[TopicPartition("customers", 0, next_record.offset())], asynchronous=False)
        audit.close()

    def test_a_running_application_moves_with_its_topics_records_and_offsets(self):
        kafka, quorate, sent, billed = Kafka(self), Brokers(self), [], []
        text = GUIDE.read_text().replace("kafka1:9092", kafka.servers).replace("node1:7441", quorate.servers)
        for script, command in SCRIPTS.items():
            text = text.replace(script, "exec " + shlex.join(command))
        settings, mirror, compare, describe, clean_up = re.findall(r"(?s)```\w+\n(.*?)```", text)

        def shell(command):
            return subprocess.run(["bash", "-c", command], capture_output=True, text=True, timeout=2 * TIMEOUT)

        self.fill(kafka)
        # These orders have expired, so each offset in Kafka is higher than that of the copy.
        producer, admin = Producer({"bootstrap.servers": kafka.servers}), kafka.admin()
        for n in range(30):
            producer.produce("orders", "expired", partition=n % 3)
        producer.flush(TIMEOUT)
        for deletion in admin.delete_records([TopicPartition("orders", n, 10) for n in range(3)]).values():
            deletion.result(TIMEOUT)
        application = Application(kafka, sent, billed)
        application.progress()

        (quorate.directory / "mirror.properties").write_text(settings + "offset-syncs.topic.replication.factor = 1\n")
        log = quorate.directory / "mirror.log"
        mirror_maker = start(self, ["bash", "-c", f"cd {shlex.quote(str(quorate.directory))}; {mirror}"], log)
        eventually(f"the topics, see {log}", lambda: quorate.partitions("orders"))
        eventually("the first copies", lambda: quorate.records("orders"))
        admin.create_partitions([NewPartitions("empty", 6)])["empty"].result(TIMEOUT)
        eventually("the added partitions", lambda: quorate.partitions("empty") == 6)
        change = ConfigEntry("retention.ms", "3600000", incremental_operation=AlterConfigOpType.SET)
        resource = ConfigResource("topic", "empty", incremental_configs=[change])
        admin.incremental_alter_configs([resource])[resource].result(TIMEOUT)
        eventually("the changed setting", lambda: quorate.settings("empty")["retention.ms"] == change.value)
        application.progress()

        application.stop()
        eventually("the same last records", lambda: shell(compare).returncode == 0)
        eventually("no lag", lambda: re.findall(r"billing +orders +\d +\S+ +\d+ +(\S+)", shell(describe).stdout) == ["0"] * 3)
        for topic, (_, own) in TOPICS.items():
            eventually(f"the records of {topic}", lambda: contents(quorate, topic) == contents(kafka, topic))
            self.assertEqual(quorate.partitions(topic), kafka.partitions(topic))
            self.assertLessEqual(own.items(), quorate.settings(topic).items())
        audit = consumer(quorate, "audit")
        self.addCleanup(audit.close)
        eventually("the offset of audit", lambda: audit.committed([TopicPartition("customers", 0)], TIMEOUT)[0].offset >= 0)
        mirror_maker.terminate()
        mirror_maker.wait(TIMEOUT)
        self.assertEqual(re.findall(r"(?i)(?:could not|unable to) (?:create|alter|sync).*\n[\w.]+Exception.*", log.read_text()), [])
        # The group has read 101 records of this partition.
        self.assertIn(audit.committed([TopicPartition("customers", 0)], TIMEOUT)[0].offset, range(1, 102))

        application = Application(quorate, sent, billed)
        application.progress()
        application.stop()
        self.assertEqual(sorted(billed), sorted(sent))
        self.assertEqual(shell(clean_up).returncode, 0)
        eventually("only the application's topics", lambda: quorate.admin().list_topics(timeout=TIMEOUT).topics.keys() == TOPICS.keys())


unittest.main()
