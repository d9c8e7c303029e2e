"""`quorate up` with TLS, permissions and the namespace `shop`, and other projects' clients with a JWT."""

import os
import random
import subprocess
import tempfile
from pathlib import Path

from confluent_kafka import Producer

from nodes import PROGRAM, TIMEOUT, eventually


def start(test, command, **options):
    """Starts a process that ends with the test."""
    process = subprocess.Popen(command, text=True, **options)
    test.addCleanup(process.communicate)
    test.addCleanup(process.terminate)
    return process


def run(command, text="", **options):
    return subprocess.run(command, input=text, capture_output=True, text=True, timeout=2 * TIMEOUT, **options)


def output(ended):
    assert ended.returncode == 0, f"exit code {ended.returncode}: {ended.stderr[-3000:]}"
    return ended.stdout


class Secured:
    def __init__(self, test, *node_flags):
        self.test, self.folder = test, Path(tempfile.mkdtemp(dir=os.environ["WORK"]))
        self.ca, log = self.folder / "quorate-data/ca.pem", self.folder / "up.out"
        # These ports lie below those of outgoing connections. `up` ends at once if one is taken.
        for self.base in random.sample(range(20000, 30000, 100), 3):
            with log.open("w") as out:
                command = [PROGRAM, "up", "--tls", "--auth", "--xds", f"--base-port={self.base}", "--", *node_flags]
                up = start(test, command, cwd=self.folder, stdout=out)
            eventually("up", lambda: "leader" in log.read_text() or up.poll())
            if up.poll() is None:
                break
        self.admin("namespace create shop")

    def addresses(self, offset):
        return ",".join(f"127.0.0.1:{self.base + offset + node}" for node in (1, 2, 3))

    def admin(self, line, text=""):
        return output(run([PROGRAM, f"--timeout={TIMEOUT}s", *line.split()], text, cwd=self.folder))

    def call(self, token, line="kv put shop/key value"):
        variables = os.environ | {"QUORATE_TOKEN": token}
        return run([PROGRAM, f"--timeout={TIMEOUT}s", *line.split()], cwd=self.folder, env=variables)

    def log(self):
        return "".join(file.read_text() for file in self.folder.rglob("*.log") if "wal" not in file.parts)

    def etcdctl(self, token, *arguments):
        flags = [f"--endpoints={self.addresses(30)}", f"--cacert={self.ca}", f"--user=any:{token}"]
        return run(["etcdctl", *flags, "--dial-timeout=30s", "--command-timeout=30s", *arguments])

    def kafka(self, mechanism="OAUTHBEARER"):
        """The settings of librdkafka, without a token."""
        settings = {"bootstrap.servers": self.addresses(40), "security.protocol": "SASL_SSL"}
        return settings | {"ssl.ca.location": str(self.ca), "sasl.mechanism": mechanism}

    def produce(self, token):
        """Sends a record with OAUTHBEARER. Returns the text of the first error, or else `delivered`."""
        results = []
        settings = {"oauth_cb": lambda _: (token, 2**32), "error_cb": results.append, "log_level": 0}
        producer = Producer(self.kafka() | settings)
        producer.produce("orders", "by OAUTHBEARER", on_delivery=lambda error, _: results.append(error))
        eventually("a result", lambda: producer.poll(0.1) and results)
        return results[0].str() if results[0] else "delivered"

    def accepts(self, token):
        """Checks a token with the role shop/writer at each listener."""
        test = self.test
        output(self.call(token))
        test.assertEqual(self.call(token, "kv get bank/key").returncode, 71)
        test.assertEqual(output(self.etcdctl(token, "get", "shop/key", "--print-value-only")), "value\n")
        test.assertIn("permission denied", self.etcdctl(token, "get", "bank/key").stderr)
        test.assertEqual(self.produce(token), "delivered")
        settings = self.kafka("PLAIN") | {"sasl.username": "any", "sasl.password": token}
        flags = [word for setting in settings.items() for word in ("-X", "=".join(setting))]
        test.assertIn("by OAUTHBEARER", output(run(["kcat", *flags, "-Cqe", "-t", "orders"])))

    def refuses(self, token, why):
        """Checks that each listener refuses a token, and that the caller and the log name the reason."""
        test, ended = self.test, self.call(token)
        test.assertEqual(ended.returncode, 80, ended.stderr)
        test.assertIn(why, ended.stderr)
        test.assertNotEqual(self.etcdctl(token, "get", "shop/key").returncode, 0)
        test.assertIn(why, self.produce(token))
        eventually(f"`{why}` in the log", lambda: why in self.log())
        test.assertNotIn(token, self.log())
