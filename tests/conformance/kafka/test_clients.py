"""Each client produces with all codecs, and consumes in a group that resumes at its committed offsets.

A client has two commands. `produce TOPIC CODEC...` sends the lines KEY:VALUE of its input, each with
the codec with which its key begins. `consume TOPIC GROUP COUNT` prints such lines.
"""

import json
import os
import random
import subprocess
import sys
import tempfile
import unittest
from collections import Counter
from pathlib import Path

import confluent_kafka
from brokers import JAVA, Brokers
from nodes import PROGRAM, TIMEOUT, eventually

CODECS = ["none", "gzip", "snappy", "lz4", "zstd"]
CLIENTS = {
    "librdkafka": [sys.executable, "-B", "client.py", "librdkafka"],
    "kafka-python": [sys.executable, "-B", "client.py", "kafka-python"],
    "java": [*JAVA, "Client"],
    "franz-go": [os.environ["WORK"] + "/franz-go"],
}


def run(command, text="", **options):
    ended = subprocess.run(
        command, input=text, capture_output=True, text=True, timeout=2 * TIMEOUT, **options
    )
    assert ended.returncode == 0, f"{command[-5:]}: {ended.stderr[-3000:]}"
    return ended


def kcat(login, *arguments, text=""):
    command = ["kcat", "-b", login["SERVERS"]]
    if "MECHANISM" in login:
        settings = "security.protocol=SASL_SSL sasl.mechanism={MECHANISM} ssl.ca.location={CA}"
        for setting in f"{settings} sasl.username={{NAME}} sasl.password={{PASSWORD}}".split():
            command += ["-X", setting.format(**login)]
    return run([*command, *arguments], text)


def produce(client, login, topic, lines):
    if client != "kcat":
        run([*CLIENTS[client], "produce", topic, *CODECS], "\n".join(lines), env=os.environ | login)
        return
    for codec in CODECS:
        own = "\n".join(line for line in lines if line.startswith(codec))
        log = kcat(login, "-P", "-t", topic, "-K:", "-z", codec, "-d", "msg", text=own).stderr
        # librdkafka does not compress if the versions of the broker's API displease it.
        assert codec == "none" or f", {codec})" in log, log[-3000:]


def consume(client, login, topic, group, count):
    if client == "kcat":
        flags = ["-X", "auto.offset.reset=earliest", "-K:", f"-c{count}", "-G", group, topic]
        return kcat(login, *flags).stdout.split()
    command = [*CLIENTS[client], "consume", topic, group, str(count)]
    return run(command, env=os.environ | login).stdout.split()


def records(label, count):
    return [f"{codec}-{label}-{n}:{f'{n}-' * 20}" for codec in CODECS for n in range(count)]


class Clients(unittest.TestCase):
    def works(self, client):
        brokers = Brokers(self)
        brokers.create("orders", 3)
        login, everything = {"SERVERS": brokers.servers}, []
        for label, count in ("first", 4000), ("second", 10):
            lines = records(label, count)
            produce(client, login, "orders", lines)
            self.assertCountEqual(consume(client, login, "orders", "billing", len(lines)), lines)
            everything += lines
        native = []
        for partition in range(3):
            events = brokers.run("-o", "jsonl", "events", "read", f"orders:{partition}").stdout
            own = ["{key}:{data_text}".format(**json.loads(line)) for line in events.splitlines()]
            kept = set(own)
            self.assertEqual(own, [line for line in everything if line in kept])
            native += own
        self.assertCountEqual(native, everything)

    def test_kcat(self):
        self.works("kcat")

    def test_librdkafka(self):
        self.works("librdkafka")

    def test_kafka_python(self):
        self.works("kafka-python")

    def test_java(self):
        self.works("java")

    def test_franz_go(self):
        self.works("franz-go")

    def test_kafkas_tools_manage_topics_and_groups(self):
        brokers = Brokers(self)
        login, groups = {"SERVERS": brokers.servers}, "consumer.group.ConsumerGroupCommand"

        def tool(name, line):
            command = [*JAVA, f"org.apache.kafka.tools.{name}", *line.split()]
            return run([*command, "--bootstrap-server", brokers.servers]).stdout

        tool("TopicCommand", "--create --topic t --partitions 2 --config retention.ms=86400000")
        tool("ConfigCommand", "--alter --topic t --add-config retention.bytes=1000000")
        self.assertIn("retention.bytes=1000000", tool("ConfigCommand", "--describe --topic t"))
        self.assertRegex(tool("TopicCommand", "--describe"), "PartitionCount: 2.*ms=86400000")
        kcat(login, "-P", "-t", "t", "-p0", "-K:", text="a:0\nb:1\nc:2\nd:3")
        offsets = brokers.directory / "offsets.json"
        offsets.write_text('{"version":1,"partitions":[{"topic":"t","partition":0,"offset":1}]}')
        tool("DeleteRecordsCommand", f"--offset-json-file {offsets}")
        self.assertEqual(tool("GetOffsetShell", "--time earliest").split(), ["t:0:1", "t:1:0"])
        self.assertEqual(consume("kcat", login, "t", "g", 3), ["b:1", "c:2", "d:3"])
        tool(groups, "--reset-offsets --group g --topic t:0 --to-offset 3 --execute")
        self.assertRegex(tool(groups, "--describe --group g"), "g +t +0 +3 +4 +1 ")
        self.assertEqual(consume("kcat", login, "t", "g", 1), ["d:3"])
        tool(groups, "--delete --group g")
        tool("TopicCommand", "--delete --topic t")
        self.assertEqual((tool(groups, "--list") + tool("TopicCommand", "--list")).split(), [])

    def test_a_consumer_that_asks_for_the_newer_groups_reports_an_error(self):
        settings = {"bootstrap.servers": Brokers(self).servers, "group.id": "g"}
        consumer = confluent_kafka.Consumer(settings | {"group.protocol": "consumer"})
        consumer.subscribe(["t"])
        error = consumer.poll(TIMEOUT).error()
        self.assertRegex(error.str(), "ConsumerGroupHeartbeat.*not supported")
        consumer.close()

    def secured(self):
        """Starts `quorate up` with TLS and permissions, and returns its folder and its brokers."""
        folder = Path(tempfile.mkdtemp(dir=os.environ["WORK"]))
        # These ports lie below those of outgoing connections. `up` ends at once if one is taken.
        for base in random.sample(range(20000, 30000, 100), 3):
            with open(folder / "up.out", "w") as out:
                command = [PROGRAM, "up", "--tls", "--auth", f"--base-port={base}"]
                up = subprocess.Popen(command, cwd=folder, stdout=out)
            self.addCleanup(up.wait)
            self.addCleanup(up.terminate)
            eventually("up", lambda: "leader" in (folder / "up.out").read_text() or up.poll())
            if up.poll() is None:
                return folder, ",".join(f"127.0.0.1:{base + n}" for n in (41, 42, 43))
        self.fail("`quorate up` did not start")

    def test_each_client_logs_in_over_tls_and_stays_in_its_namespace(self):
        folder, servers = self.secured()

        def quorate(line):
            return run([PROGRAM, f"--timeout={TIMEOUT}s", *line.split()], cwd=folder).stdout

        quorate("namespace create shop")
        quorate("user create shop/web --role shop/writer")
        login = {"SERVERS": servers, "CA": str(folder / "quorate-data/ca.pem"), "NAME": "shop/web"}
        login["PASSWORD"] = quorate("token create shop/web --expires 1d").strip()
        for login["MECHANISM"] in "PLAIN", "SCRAM-SHA-256":
            with self.assertRaisesRegex(AssertionError, "(?i)authentication"):
                kcat(login | {"PASSWORD": login["PASSWORD"][:-1]}, "-L")
            for client in "kcat", *CLIENTS:
                with self.subTest(client=client, mechanism=login["MECHANISM"]):
                    topic, lines = f"{client}-{login['MECHANISM']}", records("secret", 3)
                    # franz-go alone does not ask for a missing topic to be created.
                    if client == "franz-go":
                        kcat(login, "-P", "-t", topic, "-K:", text=lines.pop(0))
                    produce(client, login, topic, lines)
                    lines = records("secret", 3)
                    self.assertEqual(consume(client, login, topic, topic, len(lines)), lines)
                    self.assertEqual(quorate(f"-o jsonl events read shop/{topic}").count("\n"), 15)

    def test_kafka_streams_counts_words_and_restores_its_state(self):
        brokers = Brokers(self)
        brokers.create("lines", 3)
        brokers.create("counts", 1)
        login, expected, chance = {"SERVERS": brokers.servers}, Counter(), random.Random(1)
        # The second instance has no files, and so reads the counts from their changelog.
        for instance in "first", "second":
            lines = [[f"word{chance.randrange(50)}" for _ in range(8)] for _ in range(500)]
            expected.update(word for line in lines for word in line)
            text = "\n".join(f"{n}:{' '.join(line)}" for n, line in enumerate(lines))
            kcat(login, "-P", "-t", "lines", "-K:", text=text)
            command = [*JAVA, "WordCount", brokers.servers, brokers.directory / instance]
            streams = subprocess.Popen(command, stdin=subprocess.PIPE)
            self.addCleanup(streams.kill)

            def has_counted():
                self.assertIsNone(streams.poll())
                counts = kcat(login, "-C", "-t", "counts", "-K:", "-e").stdout.split()
                latest = {word: int(n) for word, n in (line.split(":") for line in counts)}
                return latest == expected

            eventually("the counts", has_counted)
            streams.communicate(timeout=TIMEOUT)
            self.assertEqual(streams.returncode, 0)


unittest.main()
