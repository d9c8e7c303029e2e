"""Spring for Apache Kafka, with its default settings."""

import unittest

from brokers import JAVA, Brokers, start
from nodes import TIMEOUT, eventually


class Spring(unittest.TestCase):
    def test_declared_topics_are_created_and_grow_and_a_dead_letter_of_1000_frames_stops_no_consumer(self):
        brokers, billed = Brokers(self), set()
        log = brokers.directory / "shop.log"
        for starts, partitions in (1, 3), (2, 6):
            orders = [f"order-{partitions}-{n}" for n in range(60)]
            flags = [f"--partitions={partitions}", f"--orders=poison,{','.join(orders)}"]
            flags += [f"--spring.kafka.bootstrap-servers={brokers.servers}", "--spring.kafka.consumer.auto-offset-reset=earliest"]
            shop = start(self, [*JAVA, "shop.Shop", *flags], log)
            eventually(f"the start in {log}", lambda: log.read_text().count("Started Shop") == starts)
            self.assertEqual((brokers.partitions("orders"), brokers.partitions("invoices")), (10, partitions))
            self.assertEqual(brokers.settings("orders")["compression.type"], "zstd")
            self.assertEqual(brokers.settings("invoices")["min.cleanable.dirty.ratio"], "0.1")

            billed.update(order.encode() for order in orders)
            eventually("the invoices", lambda: {record.value() for record in brokers.records("invoices")} == billed)
            eventually("the dead letter", lambda: len(brokers.records("orders-dlt")) >= starts)
            shop.terminate()
            shop.wait(TIMEOUT)

        self.assertCountEqual([record.value() for record in brokers.records("invoices")], billed)
        self.assertEqual({record.partition() for record in brokers.records("invoices")}, set(range(6)))
        letters = brokers.records("orders-dlt")
        self.assertEqual([letter.value() for letter in letters], [b"poison"] * 2)
        for letter in letters:
            trace = dict(letter.headers())["kafka_exception-stacktrace"]
            self.assertEqual(trace.count(b"failAtTheBottom"), 1000)
            self.assertGreater(len(trace), 64 * 1024)


unittest.main()
