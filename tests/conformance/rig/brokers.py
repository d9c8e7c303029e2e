"""Nodes with Kafka's protocol, and the command that starts one of Kafka's programs."""

import os

from confluent_kafka.admin import AdminClient, NewTopic

from nodes import TIMEOUT, Nodes, eventually

JAVA = ["java", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1", "-cp"]
JAVA.append(f"{os.environ['WORK']}/jars/*:{os.environ['WORK']}/classes")


class Brokers(Nodes):
    """Three nodes, of which each has published its address."""

    def __init__(self, test):
        super().__init__(test, "kafka")
        self.servers = ",".join(self.addresses.values())
        admin = self.admin()
        eventually("three brokers", lambda: len(admin.list_topics(timeout=TIMEOUT).brokers) == 3)

    def admin(self):
        return AdminClient({"bootstrap.servers": self.servers})

    def create(self, topic, partitions):
        admin = self.admin()
        admin.create_topics([NewTopic(topic, partitions)])[topic].result(TIMEOUT)
