"""The tokens of oidc-provider for Node.js, whose keys the cluster finds through discovery."""

import html
import json
import os
import re
import socket
import sys
import threading
import time
import unittest
from base64 import urlsafe_b64decode
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path
from subprocess import DEVNULL, PIPE
from urllib.parse import urlencode, urljoin
from urllib.request import HTTPCookieProcessor, build_opener, urlopen

import grpc
from confluent_kafka import Consumer, Producer

from brokers import JAVA
from nodes import PROGRAM, TIMEOUT, eventually, free_addresses
from secured import Secured, output, run, start

GUIDE = Path("../../../docs/operations/security.md").read_text()


def block(language, containing):
    """A block of code in the guide."""
    return next(code for code in re.findall(f"```{language}\n(.*?)```", GUIDE, re.S) if containing in code)


def expiry(token):
    return json.loads(urlsafe_b64decode(token.split(".")[1] + "=="))["exp"]


class Oidc(unittest.TestCase):
    def setUp(self):
        self.port = int(free_addresses(1)[0].split(":")[1])
        self.url = f"http://127.0.0.1:{self.port}"
        self.start_provider()
        self.quorate = Secured(self)
        created = self.quorate.admin(f"issuer create company --url {self.url} --audience quorate")
        self.assertIn("it has 1 key", created)
        self.quorate.admin("issuer bind company --group shop-team --role shop/writer")

    def start_provider(self):
        self.provider = start(self, ["node", "provider.js", str(self.port)], stdout=DEVNULL)

        def listens():
            self.assertIsNone(self.provider.poll())
            with suppress(OSError), socket.create_connection(("127.0.0.1", self.port)):
                return True

        eventually("the provider", listens)

    def token(self, client="web", resource="urn:quorate"):
        form = {"grant_type": "client_credentials", "client_id": client, "client_secret": "secret", "resource": resource}
        with urlopen(f"{self.url}/token", urlencode(form).encode(), TIMEOUT) as response:
            return json.load(response)["access_token"]

    def renewed_file(self, seconds=10):
        """A file whose token is replaced long before it expires."""
        file, stop = self.quorate.folder / "token", threading.Event()

        def renew():
            file.with_suffix(".new").write_text(self.token(resource=f"urn:quorate?ttl={seconds}"))
            file.with_suffix(".new").replace(file)

        def keep():
            while not stop.wait(1):
                renew()

        renew()
        (thread := threading.Thread(target=keep)).start()
        self.addCleanup(thread.join)
        self.addCleanup(stop.set)
        return file

    def outlive(self, file, work=lambda: None):
        """Repeats `work` until the cluster has refused the file's current token, and then its successor."""
        for _ in range(2):
            token = file.read_text()
            eventually("an expiry", lambda: work() or time.time() > expiry(token))
            eventually("its refusal", lambda: self.quorate.call(token).returncode == 80)
        work()

    def test_groups_get_roles_and_wrong_tokens_are_refused(self):
        quorate = self.quorate
        quorate.accepts(self.token())
        quorate.admin("user create shop/reports --role shop/reader")
        quorate.admin("issuer bind company --group shop-readers --user shop/reports")
        reader = self.token("report")
        self.assertIn("shop/reports", output(quorate.call(reader, "auth status")))
        self.assertEqual([quorate.call(reader, line).returncode for line in ("kv get shop/key", "kv put shop/key x")], [0, 71])
        self.assertIn(quorate.call(self.token("stranger"), "kv get shop/key").returncode, (71, 80))
        quorate.refuses(self.token(resource="urn:another"), "another audience")
        short = self.token(resource="urn:quorate?ttl=1")
        eventually("the expiry", lambda: quorate.call(short).returncode == 80)
        quorate.refuses(short, "expired")
        quorate.admin("issuer unbind company --group shop-readers")
        self.assertIn(quorate.call(reader, "kv get shop/key").returncode, (71, 80))

    def test_an_issuer_that_is_down_keeps_its_keys_and_a_new_key_replaces_them(self):
        quorate, old = self.quorate, self.token()
        self.provider.kill()
        self.provider.wait()
        quorate.admin("issuer update company")
        self.assertIn("failed", quorate.admin("issuer list"))
        quorate.accepts(old)
        self.start_provider()
        quorate.accepts(self.token())
        self.assertNotEqual(quorate.call(old).returncode, 0)

    def test_a_person_with_many_groups_logs_in_as_the_guide_shows(self):
        script = block("sh", "device_code").replace("https://login.example.com", self.url)
        login = start(self, ["bash", "-euo", "pipefail", "-c", script], cwd=self.quorate.folder, stdin=PIPE, stdout=PIPE,
                      env=os.environ | {"HOME": str(self.quorate.folder)})  # fmt: skip
        # The person confirms the code, logs in and consents.
        browser = build_opener(HTTPCookieProcessor())
        page = browser.open(re.search(r"http\S+", login.stdout.readline())[0])
        while "Sign-in Success" not in (text := page.read().decode()):
            form = dict(re.findall(r'type="hidden" name="(\w+)" value="(.*?)"', text)) | {"login": "ada", "password": "any"}
            action = html.unescape(re.search(r'<form[^>]* action="(.*?)"', text)[1])
            page = browser.open(urljoin(page.url, action), urlencode(form).encode())
        login.stdin.write("\n")
        login.stdin.flush()
        self.assertEqual(login.wait(TIMEOUT), 0)
        token = (self.quorate.folder / ".quorate.jwt").read_text().strip()
        self.assertGreater(len(token), 8000)
        self.quorate.accepts(token)

    def test_a_lock_outlives_its_tokens(self):
        quorate, file = self.quorate, self.renewed_file()
        command = [PROGRAM, f"--token-file={file}", f"--timeout={TIMEOUT}s"]
        options = {"cwd": quorate.folder, "stdin": PIPE, "stdout": PIPE}
        script = "echo held; read -r _"
        holder = start(self, [*command, "lock", "acquire", "shop/job", "--ttl=9s", "--", "sh", "-c", script], **options)
        self.assertEqual(holder.stdout.readline(), "held\n")
        self.outlive(file)
        holder.stdin.write("\n")
        holder.stdin.flush()
        self.assertEqual(holder.wait(TIMEOUT), 0)

    def test_librdkafka_logs_in_again_on_its_connections(self):
        file, errors, sent, received = self.renewed_file(), [], [], []
        guide = {"FILE": file}
        exec(re.sub(r"\nproducer = .*", "", block("py", "oauth_cb"), flags=re.S).replace('"/var/run/quorate/token"', "FILE"), guide)
        # The guide's function asks again after a minute, which is too late for these tokens.
        callback = lambda config: (guide["read_token"](config)[0], time.time() + 3)
        settings = self.quorate.kafka() | {"oauth_cb": callback, "error_cb": errors.append}
        producer = Producer(settings | {"enable.idempotence": True})
        consumer = Consumer(settings | {"group.id": "g", "auto.offset.reset": "earliest"})
        self.addCleanup(consumer.close)

        def work():
            sent.append(str(len(sent)).encode())
            producer.produce("orders", sent[-1])
            self.assertEqual(producer.flush(TIMEOUT), 0)
            if len(sent) == 1:
                consumer.subscribe(["orders"])
            received.append(consumer.poll(TIMEOUT).value())

        self.outlive(file, work)
        # A connection that the node closes would be an error.
        self.assertEqual((received, errors), (sent, []))

    def test_java_logs_in_again_with_the_settings_of_the_guide(self):
        quorate, file = self.quorate, self.renewed_file(seconds=20)
        settings = block("properties", "OAUTHBEARER").replace("/var/run/quorate/token", str(file))
        settings += f"""bootstrap.servers={quorate.addresses(40)}
            ssl.truststore.type=PEM
            ssl.truststore.location={quorate.ca}
            group.id=g
            auto.offset.reset=earliest
            sasl.login.refresh.window.factor=0.5
            sasl.login.refresh.min.period.seconds=0
            sasl.login.refresh.buffer.seconds=0"""
        (quorate.folder / "java.properties").write_text(settings)
        allowed = f"-Dorg.apache.kafka.sasl.oauthbearer.allowed.urls=file://{file}"
        echo = start(self, [JAVA[0], allowed, *JAVA[1:], "Echo", quorate.folder / "java.properties"], stdin=PIPE, stdout=PIPE)
        logins = []

        def work():
            print(len(logins), file=echo.stdin, flush=True)
            value, count = map(int, echo.stdout.readline().split())
            self.assertEqual(value, len(logins))
            logins.append(count)

        work()
        self.outlive(file, work)
        self.assertGreater(logins[-1], 0)

    def test_grpcs_xds_client_reads_its_token_file(self):
        quorate, file = self.quorate, self.renewed_file(seconds=600)
        server = grpc.server(ThreadPoolExecutor(1))
        methods = {"Get": grpc.unary_unary_rpc_method_handler(lambda request, _: b"reached")}
        server.add_generic_rpc_handlers([grpc.method_handlers_generic_handler("test", methods)])
        quorate.admin(f"service register shop/web --ttl 1h --address 127.0.0.1:{server.add_insecure_port('127.0.0.1:0')}")
        server.start()
        self.addCleanup(server.stop, 0)
        bootstrap = quorate.admin(f"service xds-bootstrap --server 127.0.0.1:{quorate.base + 61} --client-jwt-file {file}")
        variables = {"GRPC_XDS_BOOTSTRAP_CONFIG": bootstrap, "GRPC_EXPERIMENTAL_XDS_BOOTSTRAP_CALL_CREDS": "true"}
        call = "import grpc; print(grpc.insecure_channel('xds:///shop/web').unary_unary('/test/Get')(b'', timeout=60))"
        self.assertIn("reached", output(run([sys.executable, "-c", call], env=os.environ | variables)))


unittest.main()
