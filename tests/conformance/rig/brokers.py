"""Nodes with Kafka's protocol, a real broker, and the command that starts one of Kafka's programs."""

import os
import subprocess
import tempfile
from pathlib import Path

from confluent_kafka import Consumer, KafkaError, KafkaException, TopicPartition
from confluent_kafka.admin import AdminClient, ConfigResource, NewTopic

from nodes import TIMEOUT, Nodes, eventually, free_addresses

JAVA = ["java", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1", "-cp"]
JAVA.append(f"{os.environ['WORK']}/jars/*:{os.environ['WORK']}/classes")
# Kafka's defaults, except for those that one broker cannot satisfy, and those that only cost time.
KAFKA_SETTINGS = """
process.roles=broker,controller
node.id=1
controller.quorum.voters=1@{controller}
controller.listener.names=CONTROLLER
listeners=PLAINTEXT://{address},CONTROLLER://{controller}
log.dirs={folder}/data
offsets.topic.replication.factor=1
offsets.topic.num.partitions=1
transaction.state.log.replication.factor=1
transaction.state.log.min.isr=1
transaction.state.log.num.partitions=1
group.initial.rebalance.delay.ms=0
"""


def start(test, command, log):
    """Starts a program that ends with the test, and appends its output to the file `log`."""
    with open(log, "a") as output:
        process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=output, stderr=output)
    test.addCleanup(process.wait)
    test.addCleanup(process.kill)
    return process


class Topics:
    """What librdkafka sees of the topics at the addresses `servers`."""

    def admin(self):
        return AdminClient({"bootstrap.servers": self.servers, "log_level": 2})

    def create(self, topic, partitions, settings=None):
        admin = self.admin()
        admin.create_topics([NewTopic(topic, partitions, config=settings or {})])[topic].result(TIMEOUT)

    def partitions(self, topic):
        """Returns their number, which is 0 for a missing topic."""
        found = self.admin().list_topics(timeout=TIMEOUT).topics.get(topic)
        return len(found.partitions) if found else 0

    def settings(self, topic):
        admin, resource = self.admin(), ConfigResource("topic", topic)
        entries = admin.describe_configs([resource])[resource].result(TIMEOUT)
        return {name: entry.value for name, entry in entries.items()}

    def records(self, topic):
        """Reads each partition to its end."""
        settings = {"bootstrap.servers": self.servers, "group.id": "unused", "log_level": 2}
        consumer = Consumer(settings | {"enable.partition.eof": True, "enable.auto.commit": False, "fetch.wait.max.ms": 10})
        unread, records = set(range(self.partitions(topic))), []
        consumer.assign([TopicPartition(topic, partition, -2) for partition in unread])
        while unread:
            record = consumer.poll(TIMEOUT)
            assert record is not None, f"gave up reading {topic}"
            if not record.error():
                records.append(record)
            elif record.error().code() == KafkaError._PARTITION_EOF:
                unread.discard(record.partition())
            else:
                raise KafkaException(record.error())
        consumer.close()
        return sorted(records, key=lambda record: record.partition())


class Brokers(Nodes, Topics):
    """Nodes of which each has published its address."""

    def __init__(self, test, count=3, flags=()):
        super().__init__(test, "kafka", count, flags)
        self.servers = ",".join(self.addresses.values())
        admin = self.admin()
        eventually("all brokers", lambda: len(admin.list_topics(timeout=TIMEOUT).brokers) == count)


class Kafka(Topics):
    """One broker of Apache Kafka. The part must have installed the jars of kafka/pom.xml."""

    def __init__(self, test):
        self.directory = folder = Path(tempfile.mkdtemp(dir=os.environ["WORK"]))
        self.servers, controller = free_addresses(2)
        file = folder / "server.properties"
        file.write_text(KAFKA_SETTINGS.format(address=self.servers, controller=controller, folder=folder))
        command = [*JAVA, "kafka.tools.StorageTool", "format", "-t", "QuorateConformanceKafg", "-c", file]
        subprocess.run(command, check=True, capture_output=True)
        start(test, [*JAVA, "kafka.Kafka", file], folder / "kafka.log")
        admin = self.admin()
        eventually("Kafka", lambda: admin.list_topics(timeout=2 * TIMEOUT).brokers)
