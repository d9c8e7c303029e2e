"""A group of 24 default consumers subscribes to 600 topics, like a sink for all tables of a database."""

import time
import unittest

from brokers import Brokers, Kafka
from confluent_kafka import Consumer, Producer
from confluent_kafka.admin import NewTopic
from nodes import TIMEOUT

CONSUMERS = 24
TOPICS = [f"production.warehouse.public.table_number_{number:04}" for number in range(600)]


class LargeGroup(unittest.TestCase):
    def all_join_and_commit(self, cluster):
        admin = cluster.admin()
        new = [NewTopic(topic, 1) for topic in TOPICS]
        for created in admin.create_topics(new, request_timeout=2 * TIMEOUT, operation_timeout=2 * TIMEOUT).values():
            created.result()
        settings = {"bootstrap.servers": cluster.servers, "log_level": 3}
        producer = Producer(settings)
        # The default assignors, in the other order: `range` would give all topics of one partition to one consumer.
        group = {"group.id": "sink", "auto.offset.reset": "earliest", "partition.assignment.strategy": "roundrobin,range"}
        consumers = [Consumer(settings | group) for _ in range(CONSUMERS)]
        for consumer in consumers:
            self.addCleanup(consumer.close)
            consumer.subscribe(["^production[.].*"])

        def poll():
            """Returns the consumers that got a record."""
            records = {consumer: consumer.consume(1000, 0.01) for consumer in consumers}
            self.assertEqual([record.error() for some in records.values() for record in some if record.error()], [])
            return {consumer for consumer, some in records.items() if some}

        deadline = time.monotonic() + 2 * TIMEOUT
        while not all(len(consumer.assignment()) == len(TOPICS) // CONSUMERS for consumer in consumers):
            self.assertLess(time.monotonic(), deadline, "not all consumers have joined")
            poll()
        for topic in TOPICS:
            producer.produce(topic, b"record")
        self.assertEqual(producer.flush(TIMEOUT), 0)
        waiting = set(consumers)
        while waiting:
            self.assertLess(time.monotonic(), deadline + TIMEOUT, "not all consumers got a record")
            for consumer in poll():
                offsets = consumer.position(consumer.assignment())
                committed = consumer.commit(offsets=[at for at in offsets if at.offset >= 0], asynchronous=False)
                self.assertEqual([offset.error for offset in committed if offset.error], [])
                waiting.discard(consumer)

    def test_quorate(self):
        self.all_join_and_commit(Brokers(self, flags=["--memory-limit", "2GiB"]))

    def test_kafka(self):
        self.all_join_and_commit(Kafka(self))


if __name__ == "__main__":
    unittest.main()
