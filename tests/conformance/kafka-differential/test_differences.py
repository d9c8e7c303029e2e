"""Compares one node with one broker of Kafka. differences.txt links each difference to the text that documents it."""

import os
import re
import subprocess
import unittest
from pathlib import Path

import limits
import versions
from brokers import JAVA, Brokers, Kafka
from nodes import TIMEOUT
from server import NOW, Server, produce
from wire import batch

DOCS = Path(__file__).parents[3] / "docs"


def admin_calls(server):
    server.call("Produce", **produce(server.create("admin", 2), batch(versions.RECORDS, NOW)))
    calls = subprocess.run([*JAVA, "AdminCalls", server.address], capture_output=True, text=True, check=True, timeout=5 * TIMEOUT)
    for line in calls.stdout.splitlines():
        server.note(*f"Java's {line}".split("\t"))


def rules():
    """Yields each pattern with the quotation above it."""
    for line in Path(__file__).with_name("differences.txt").read_text().splitlines():
        if line.startswith("> "):
            quotation = line[2:]
        elif line and not line.startswith("#"):
            yield re.compile(line), quotation


class Differences(unittest.TestCase):
    def test_the_documentation_has_each_difference_from_kafka(self):
        kafka, quorate = Server(Kafka(self).servers, True), Server(Brokers(self, 1).servers, False)
        kafka.peer, quorate.peer = quorate, kafka
        for server in kafka, quorate:
            versions.run(server)
            limits.settings(server, kafka)
            limits.topics(server)
            limits.producers(server)
            admin_calls(server)
        limits.records(kafka, quorate)

        pairs = {path: [server.outcomes.get(path, "absent") for server in (kafka, quorate)] for path in kafka.outcomes | quorate.outcomes}
        unequal = {path: (theirs, ours) for path, (theirs, ours) in pairs.items() if theirs != ours}
        # Where only one side fails, its code is the difference, and not each field that it lacks.
        failed = tuple(path.removesuffix("ErrorCode") for path, pair in unequal.items() if path.endswith("/ErrorCode") and "absent" not in pair)
        unequal = {path: pair for path, pair in unequal.items() if "absent" not in pair or not path.startswith(failed)}
        differences = [f"{path}: Kafka {theirs}, Quorate {ours}" for path, (theirs, ours) in unequal.items()]
        Path(os.environ["WORK"], "differences.log").write_text("\n".join(differences) + "\n")
        print(f"{len(pairs)} answers, of which {len(differences)} differ")
        pages = " ".join(" ".join((DOCS / page).read_text() for page in ("guides/kafka.md", "reference/kafka.md")).split())
        known = list(rules())
        problems = [f"not documented: {line}" for line in differences if not any(pattern.fullmatch(line) for pattern, _ in known)]
        for pattern, quotation in known:
            if quotation not in pages:
                problems.append(f"the documentation lacks: {quotation}")
            if not any(map(pattern.fullmatch, differences)):
                problems.append(f"no longer differs: {pattern.pattern}")
        self.assertFalse(bool(problems), "\n" + "\n".join(problems))


unittest.main()
