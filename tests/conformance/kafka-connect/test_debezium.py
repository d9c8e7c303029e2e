"""A distributed worker of Kafka Connect with Debezium's connector for PostgreSQL."""

import json
import os
import shutil
import subprocess
import tempfile
import unittest
from urllib.request import ProxyHandler, Request, build_opener

from brokers import JAVA, Brokers, start
from nodes import TIMEOUT, eventually, free_addresses

TOPIC = "shop.public.orders"
WORKER = """
bootstrap.servers={servers}
listeners=http://{address}
group.id=connect
config.storage.topic=connect-configs
offset.storage.topic=connect-offsets
status.storage.topic=connect-status
key.converter=org.apache.kafka.connect.json.JsonConverter
value.converter=org.apache.kafka.connect.json.JsonConverter
plugin.discovery=service_load
"""
CONNECTOR = {
    "connector.class": "io.debezium.connector.postgresql.PostgresConnector",
    "plugin.name": "pgoutput",
    "database.hostname": "127.0.0.1",
    "database.user": "postgres",
    "database.dbname": "postgres",
    "topic.prefix": "shop",
    # As in Debezium's page about the creation of topics.
    "topic.creation.default.replication.factor": "3",
    "topic.creation.default.partitions": "10",
    "topic.creation.default.cleanup.policy": "compact",
    "topic.creation.default.compression.type": "lz4",
}


class Postgres:
    def __init__(self, test):
        # PostgreSQL does not run as root, and the user postgres may be unable to read WORK.
        self.folder, self.user = tempfile.mkdtemp(), "postgres" if os.getuid() == 0 else None
        test.addCleanup(shutil.rmtree, self.folder)
        if self.user:
            shutil.chown(self.folder, self.user)
        self.port = free_addresses(1)[0].split(":")[1]
        self.run("initdb", "-D", "data", "-U", "postgres", "--auth=trust", "--no-sync")
        options = f"-p {self.port} -h 127.0.0.1 -k {self.folder} -c wal_level=logical"
        self.run("pg_ctl", "-D", "data", "-l", "log", "-o", options, "start")
        test.addCleanup(self.run, "pg_ctl", "-D", "data", "-m", "immediate", "stop")

    def run(self, program, *arguments):
        command = [f"{os.environ['POSTGRES_PROGRAMS']}/{program}", *arguments]
        subprocess.run(command, cwd=self.folder, user=self.user, check=True, stdout=subprocess.DEVNULL)

    def execute(self, statement):
        self.run("psql", "-h", "127.0.0.1", "-p", self.port, "-U", "postgres", "-c", statement)


class Debezium(unittest.TestCase):
    def test_each_change_arrives_across_a_killed_leader_and_a_restart_of_the_worker(self):
        brokers, postgres, table = Brokers(self), Postgres(self), {}
        [address] = free_addresses(1)
        settings, log = brokers.directory / "worker.properties", brokers.directory / "worker.log"
        settings.write_text(WORKER.format(servers=brokers.servers, address=address))

        def call(path, body=None):
            request = Request(f"http://{address}/{path}", body and json.dumps(body).encode(), {"Content-Type": "application/json"})
            try:
                with build_opener(ProxyHandler({})).open(request, timeout=TIMEOUT) as response:
                    return json.load(response)
            except OSError as error:
                return {"error": str(error)}

        def start_worker():
            worker = start(self, [*JAVA, "org.apache.kafka.connect.cli.ConnectDistributed", settings], log)
            eventually(f"the worker of {log}", lambda: call("health").get("status") == "healthy")
            return worker

        def insert(count):
            ids = range(len(table), len(table) + count)
            postgres.execute(f"INSERT INTO orders SELECT n, 'tea' FROM generate_series({ids[0]}, {ids[-1]}) n")
            table.update(dict.fromkeys(ids, "tea"))

        def changes():
            """The id and the change of each record. A tombstone has no change."""
            for record in brokers.records(TOPIC):
                yield json.loads(record.key())["payload"]["id"], record.value() and json.loads(record.value())["payload"]

        def is_copied():
            return {id: change and (change["after"] or {}).get("item", "deleted") for id, change in changes()} == table

        postgres.execute("CREATE TABLE orders (id int PRIMARY KEY, item text)")
        insert(100)
        worker = start_worker()
        self.assertNotIn("error", call("connectors", {"name": "shop", "config": CONNECTOR | {"database.port": postgres.port}}))
        eventually("the snapshot", is_copied)
        self.assertEqual((brokers.partitions(TOPIC), brokers.settings(TOPIC)["compression.type"]), (10, "lz4"))

        insert(200)
        leader = brokers.leader()
        leader.kill()
        insert(200)
        eventually("the rows around the failover", is_copied)
        leader.start()

        worker.terminate()
        worker.wait(TIMEOUT)
        insert(200)
        postgres.execute("UPDATE orders SET item = 'coffee' WHERE id = 1; DELETE FROM orders WHERE id = 2")
        table.update({1: "coffee", 2: None})
        start_worker()
        eventually("the changes that the worker has missed", is_copied)
        # A worker that had lost its offsets would read the whole table again.
        self.assertEqual(sum(1 for _, change in changes() if change and change["op"] == "r"), 100)
        self.assertEqual([task["state"] for task in call("connectors/shop/status")["tasks"]], ["RUNNING"])


unittest.main()
