"""Runs materialized views on Flink, and compares their rows with those of the native views."""

import json
import random
import re
import shlex
import unittest
from pathlib import Path

from confluent_kafka import Producer

from brokers import Brokers
from flink import Flink
from nodes import TIMEOUT, eventually

START = 1772323200000
ORDERS_PER_ROUND = 600


class Views(unittest.TestCase):
    def setUp(self):
        self.nodes = Brokers(self)
        self.flink = Flink(self, slots=10)
        self.producer = Producer({"bootstrap.servers": self.nodes.servers, "enable.idempotence": True})
        self.chance = random.Random(1)
        self.orders = 0

    def send(self, topic, key, value):
        self.producer.produce(topic, value and json.dumps(value), json.dumps(key))

    def trade(self):
        """Writes ten minutes of orders, and changes and deletes customers and products in between."""
        pick = self.chance.randrange
        for id in range(self.orders, self.orders + ORDERS_PER_ROUND):
            order = {"id": id, "customer": pick(60), "product": f"p{pick(12)}", "amount": pick(10_000) / 100}
            self.send("orders", id, order | {"ts": START + 1000 * id + pick(3000)})
            if pick(2):
                self.send("payments", id, {"id": id, "paid": pick(10_000) / 100})
            customer = {"customer": pick(50), "country": f"c{pick(30)}", "since": START + id}
            self.send("customers", customer["customer"], customer if pick(5) else None)
            product = {"product": f"p{pick(10)}", "stock": pick(100)}
            change = {"op": "u", "after": product} if pick(5) else {"op": "d", "before": product}
            self.send("products", {"product": product["product"]}, change)
        self.orders += ORDERS_PER_ROUND

    def move_to_flink(self, statement):
        """Does what the printed script says, and returns the id of the job."""
        script = self.nodes.run("sql", "--to-flink", text=statement).stdout
        of_stream, of_partitions, _, *reader, _ = re.findall(r"^--   (.*)", script, re.MULTILINE)
        for command in of_stream, of_partitions:
            self.nodes.run(*shlex.split(command)[1:])
        [[job]] = self.flink.run(script)
        self.nodes.run("sql", text="\n".join(reader))
        return job

    def agree(self, names):
        self.assertEqual(self.producer.flush(TIMEOUT), 0)

        def rows(view):
            return sorted(self.nodes.run("sql", text=f"SELECT * FROM {view}", check=False).stdout.splitlines())

        def has_all_orders():
            return len(rows("native_located")) == self.orders

        eventually("the native views", has_all_orders)
        for name in names:
            try:
                eventually(f"equal rows in {name}", lambda: rows(name) == rows(f"native_{name}") != [])
            except AssertionError:
                self.assertEqual(rows(name), rows(f"native_{name}"), name)
                raise

    def test_ten_views_have_the_native_rows_although_a_task_manager_and_the_leader_are_killed(self):
        sources, views = Path("views.sql").read_text().split("\n\n")
        for topic in "orders", "payments", "customers", "products":
            self.nodes.create(topic, 3)
        self.nodes.run("events", "topic-defaults", "num.partitions=2")
        self.nodes.run("sql", text=sources + views + views.replace(" VIEW ", " VIEW native_"))
        names = re.findall(r" VIEW (\w+)", views)
        self.assertEqual(len(names), 10)
        self.trade()
        jobs = [self.move_to_flink(statement) for statement in views.split(";\n")[:-1]]
        self.agree(names)
        self.assertEqual(self.nodes.settings("totals-flink")["cleanup.policy"], "compact")
        again = self.nodes.run("sql", "--to-flink", text=views.split(";")[0]).stdout
        self.assertIn("'topic' = 'totals-flink-2'", again)

        eventually("checkpoints", lambda: all(self.flink.checkpoints(job)["completed"] for job in jobs))
        self.trade()
        self.assertEqual(self.producer.flush(TIMEOUT), 0)
        self.flink.task_managers[0].kill()
        self.trade()
        self.nodes.leader().kill()
        self.flink.start("task-manager")
        self.trade()
        eventually("restarts", lambda: any(self.flink.checkpoints(job)["restored"] for job in jobs))
        self.trade()
        self.agree(names)


if __name__ == "__main__":
    unittest.main()
