"""Compares the rows of queries in Quorate with those of their scripts on Flink."""

import json
import random
import re
import time
import unittest
from collections import defaultdict
from datetime import datetime
from decimal import Decimal
from pathlib import Path

from confluent_kafka import Producer

from brokers import Brokers
from flink import Flink
from nodes import TIMEOUT, eventually

ROOT = Path("../../..")
RECORDED = ROOT / "crates/libs/sql/tests/engines/flink"
SOURCES = """
CREATE SOURCE times (t TIMESTAMP(3), kind STRING METADATA FROM 'type', `the year` AS YEAR(t))
FROM STREAM 'times' WITH ('types' = 'Paid, Sent');
CREATE SOURCE shifted (t TIMESTAMP(3), sent TIMESTAMP(3) METADATA FROM 'event_time',
  ts AS COALESCE(t, TIMESTAMP '2024-03-01 00:00:00') + INTERVAL '1' MINUTE,
  WATERMARK FOR ts AS ts - INTERVAL '2' DAY) FROM STREAM 'times' WITH ('types' = 'Paid');
CREATE SOURCE parts (window_start INT, headers STRING, k STRING METADATA FROM 'key')
FROM STREAM PREFIX 'parts:';
CREATE SOURCE prefixed (id INT) FROM STREAM PREFIX 'a.';
"""
LATE = """SELECT window_end, SUM(id) FROM TUMBLE(TABLE late, DESCRIPTOR(ts), INTERVAL '10' SECOND)
GROUP BY window_start, window_end"""
TIMES = ["2024-02-29 23:59:58.765", "2024-02-29T23:59:58Z", "2024-02-29t23:59:58.123789+05:45"]
TIMES += ["2024-02-29T23:59:58.5-00:30", "2024-02-29", 1709251198765, None]
START = 1772323200000


def comparable(value):
    """The two systems write equal times and numbers differently."""
    if isinstance(value, str) and re.fullmatch(r"\d{4}-\d\d-\d\dT[\d:.]+", value):
        return datetime.fromisoformat(value).isoformat(" ", "milliseconds")
    if isinstance(value, (int, Decimal)) and not isinstance(value, bool):
        return Decimal(value).normalize() + 0
    return value


def table(rows):
    return sorted(repr([comparable(value) for value in row]) for row in rows)


class Scripts(unittest.TestCase):
    maxDiff = None

    def setUp(self):
        self.nodes = Brokers(self)
        self.flink = Flink(self)

    def append(self, stream, rows, kind="Row"):
        text = "".join(json.dumps(row) + "\n" for row in rows)
        self.nodes.run("events", "append", stream, "--type", kind, "--format=jsonl", text=text)

    def load(self):
        streams = defaultdict(list)
        for line in (RECORDED / "events").read_text().splitlines():
            stream, data = line.split(" ", 1)
            streams[stream].append(json.loads(data))
        self.nodes.create("parts", 2)
        producer = Producer({"bootstrap.servers": self.nodes.servers})
        for n, key in enumerate([None, "", "größe"]):
            producer.produce("parts", json.dumps({"window_start": n, "headers": "h"}), key, n % 2)
        self.assertEqual(producer.flush(TIMEOUT), 0)
        streams |= {name: [{"id": n}] for n, name in enumerate(["a.1", "a.2", "ab"])}
        for stream, rows in streams.items():
            self.append(stream, rows)
        self.append("times", [{"t": "2030-01-01"}, {"t": ["no time"]}], "Other")
        self.append("times", [{"t": time} for time in TIMES], "Paid")
        self.nodes.run("sql", text=(RECORDED / "sources.sql").read_text() + SOURCES)

    def compare(self, query, settings=""):
        lines = self.nodes.run("sql", text=query).stdout.splitlines()
        ours = table(json.loads(line, parse_float=Decimal).values() for line in lines)
        self.assertTrue(ours, "an empty result proves little")
        script = self.nodes.run("sql", "--to-flink", text=query).stdout
        self.assertEqual(table(self.flink.run(settings + script)), ours)

    def test_each_translated_construct_gives_the_same_rows(self):
        self.load()
        for query in Path("queries.sql").read_text().split(";\n")[:-1]:
            with self.subTest(query):
                self.compare(query)
        # Between parallel tasks, a late event races with the watermark.
        self.compare(LATE, "SET 'parallelism.default' = '1';\n")

    def results(self, stream):
        ended = self.nodes.run("-o", "jsonl", "events", "read", stream, check=False)
        events = [json.loads(line, parse_float=Decimal) for line in ended.stdout.splitlines()]
        return [(event["type"], *event["data"].items()) for event in events]

    def test_the_query_of_the_guide_gives_the_same_rows_even_if_a_task_manager_is_killed(self):
        text = (ROOT / "docs/guides/flink.md").read_text().split("```sql\n")[1].split("```")[0]
        chance = random.Random(1)

        def trade(minutes):
            """Appends events that are out of order, but not late."""
            for stream, step in ("clicks", 100), ("purchases", 500):
                rows = [
                    {
                        "product": f"p{chance.randrange(20)}",
                        "amount": chance.randrange(10_000) / 100,
                        "ts": START + at + chance.randrange(4000),
                    }
                    for at in range(minutes.start * 60_000, minutes.stop * 60_000, step)
                ]
                self.append(stream, rows)

        def agree(minutes):
            """The last minute is still open."""

            def rows(stream):
                return set(self.results(stream))

            eventually("Quorate's rows", lambda: len(rows("sales")) == 20 * (minutes - 1))
            eventually("Flink's rows", lambda: len(rows("sales-flink")) >= 20 * (minutes - 1))
            self.assertEqual(rows("sales-flink"), rows("sales"))

        trade(range(0, 10))
        script = self.nodes.run("sql", "--to-flink", text=text.replace("'sales'", "'sales-flink'"))
        self.nodes.run("sql", text=text)
        [[job]] = self.flink.run(script.stdout)
        agree(10)
        self.assertCountEqual(self.results("sales-flink"), self.results("sales"))

        eventually("a checkpoint", lambda: self.flink.checkpoints(job)["completed"])
        trade(range(10, 20))
        agree(20)
        self.flink.task_managers[0].kill()
        trade(range(20, 30))
        self.flink.start("task-manager")
        eventually("a restart from a checkpoint", lambda: self.flink.checkpoints(job)["restored"])
        trade(range(30, 40))
        agree(40)
        print(f"{20 * 39} rows; Flink wrote {len(self.results('sales-flink'))}")

    def test_windows_over_six_partitions_give_the_same_rows_also_after_an_outage(self):
        select = """SELECT window_start, COUNT(*) AS n FROM TUMBLE(TABLE sales, DESCRIPTOR(ts), INTERVAL '1' MINUTE)
            GROUP BY window_start, window_end"""
        self.nodes.create("sales", 6)
        source = "CREATE SOURCE sales (ts TIMESTAMP(3), WATERMARK FOR ts AS ts - INTERVAL '5' SECOND) FROM STREAM 'sales'"
        self.nodes.run("sql", text=f"{source}; CREATE MATERIALIZED VIEW minutes AS {select}")
        self.flink.run(self.nodes.run("sql", "--to-flink", text=f"INSERT INTO STREAM 'flink' {select}").stdout)
        producer = Producer({"bootstrap.servers": self.nodes.servers, "enable.idempotence": True})

        def produce(seconds):
            for second in seconds:
                producer.produce("sales", json.dumps({"ts": START + 1000 * second}), partition=second % 6)

        def agree(minutes):
            def ours():
                lines = self.nodes.run("sql", text="SELECT * FROM minutes").stdout.splitlines()
                return {("INSERT", *json.loads(line).items()) for line in lines}

            self.assertEqual(producer.flush(TIMEOUT), 0)
            eventually("Quorate's rows", lambda: len(ours()) == minutes)
            eventually("Flink's rows", lambda: len(set(self.results("flink"))) >= minutes)
            self.assertEqual(ours(), set(self.results("flink")))
            self.assertEqual({count for _, _, count in ours()}, {("n", 60)})

        produce(range(20_000))
        agree(333)
        for node in self.nodes.running():
            node.kill()
        produce(range(20_000, 22_000))
        time.sleep(20)  # The outage. Afterwards, each partition gets its backlog at once.
        self.nodes.heal()
        agree(366)


if __name__ == "__main__":
    unittest.main()
