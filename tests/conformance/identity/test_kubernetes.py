"""The service accounts of a stock kube-apiserver, which gives its keys only to a caller with a token."""

import base64
import json
import os
import ssl
import tempfile
import unittest
from contextlib import suppress
from pathlib import Path
from urllib.request import Request, urlopen

from nodes import TIMEOUT, Nodes, eventually, free_addresses
from secured import Secured, output, run, start

ISSUER = "https://kubernetes.default.svc.cluster.local"


class ApiServer:
    def __init__(self, test):
        self.test, self.folder = test, Path(tempfile.mkdtemp(dir=os.environ["WORK"]))
        self.store = ",".join(f"http://{address}" for address in Nodes(test, "etcd").addresses.values())
        self.origin, self.ca = f"https://{free_addresses(1)[0]}", self.folder / "certs/apiserver.crt"
        (self.folder / "tokens.csv").write_text("secret,admin,1,system:masters\n")
        self.process = None

    def start(self, *keys):
        """Starts it, or starts it again. It signs with the first key, and publishes all."""
        self.stop()
        for key in keys:
            if not (self.folder / key).exists():
                output(run(["openssl", "genrsa", "-out", self.folder / key, "2048"]))
        flags = f"""--etcd-servers={self.store} --bind-address=127.0.0.1 --secure-port={self.origin.split(":")[2]}
            --advertise-address=127.0.0.1 --endpoint-reconciler-type=none --cert-dir=certs --token-auth-file=tokens.csv
            --service-cluster-ip-range=10.96.0.0/24 --authorization-mode=RBAC --service-account-issuer={ISSUER}
            --service-account-signing-key-file={keys[0]}""".split()
        flags += [f"--service-account-key-file={key}" for key in keys]
        with (self.folder / "log").open("a") as log:
            program = f"{os.environ['KUBERNETES_PROGRAMS']}/kube-apiserver"
            self.process = start(self.test, [program, *flags], cwd=self.folder, stderr=log)
        self.test.addCleanup(self.stop)

        def is_ready():
            assert self.process.poll() is None, f"kube-apiserver has ended; see {self.folder}/log"
            with suppress(OSError):
                return self.call("/readyz")

        eventually("kube-apiserver", is_ready)

    def stop(self):
        if self.process:
            self.process.kill()
            self.process.wait()

    def call(self, path, body=None):
        headers = {"Authorization": "Bearer secret", "Content-Type": "application/json"}
        request = Request(self.origin + path, body and json.dumps(body).encode(), headers)
        with urlopen(request, timeout=TIMEOUT, context=ssl.create_default_context(cafile=self.ca)) as response:
            return response.read().decode()

    def create(self, namespace, *accounts):
        self.call("/api/v1/namespaces", {"metadata": {"name": namespace}})
        for name in accounts:
            self.call(f"/api/v1/namespaces/{namespace}/serviceaccounts", {"metadata": {"name": name}})

    def token(self, namespace, name, audiences=("quorate",)):
        """The token that kubelet would put into a projected volume."""
        path = f"/api/v1/namespaces/{namespace}/serviceaccounts/{name}/token"
        return json.loads(self.call(path, {"spec": {"audiences": audiences}}))["status"]["token"]


class Kubernetes(unittest.TestCase):
    def test_service_accounts_work_at_each_listener_across_a_rotation_and_an_outage(self):
        server = ApiServer(self)
        server.start("first.key")
        server.create("shop", "web", "other")
        server.create("shop-evil", "web")
        server.create("reports", "daily")
        server.create("quorate", "default")
        credential = server.folder / "node.token"
        credential.write_text("not-a-token")
        quorate = Secured(self, f"--issuer-credentials={server.origin}={credential}")

        keys = f"--jwks-url {server.origin}/openid/v1/jwks --ca-file {server.ca}"
        quorate.admin(f"issuer create kubernetes --url {ISSUER} --audience quorate {keys}")
        self.assertIn("401", quorate.admin("issuer list"))
        credential.write_text(server.token("quorate", "default", audiences=()))
        self.assertIn("it has 1 key", quorate.admin("issuer refresh kubernetes"))
        quorate.admin("issuer bind kubernetes --subject system:serviceaccount:shop:web --role shop/writer")
        quorate.admin("issuer bind kubernetes --subject-prefix system:serviceaccount:reports: --role shop/reader")

        first = server.token("shop", "web")
        quorate.accepts(first)
        self.assertIn("system:serviceaccount:shop:web", output(quorate.call(first, "auth whoami")))
        reader = server.token("reports", "daily")
        self.assertEqual(output(quorate.call(reader, "kv get shop/key")), "value")
        self.assertEqual(quorate.call(reader).returncode, 71)
        for account in ("shop", "other"), ("shop-evil", "web"):
            self.assertIn(quorate.call(server.token(*account), "kv get shop/key").returncode, (71, 80))
        quorate.refuses(server.token("shop", "web", audiences=()), "another audience")
        claims = first.split(".")[1]
        quorate.refuses(f"{reader.split('.')[0]}.{claims}.{reader.split('.')[2]}", "signature")
        unsigned = base64.urlsafe_b64encode(b'{"alg":"none"}').decode().rstrip("=")
        quorate.refuses(f"{unsigned}.{claims}.", "unsigned")

        # No command announces the new key: the first token with it makes the cluster fetch it.
        server.start("second.key", "first.key")
        second = server.token("shop", "web")
        quorate.accepts(second)
        output(quorate.call(first))

        server.start("second.key")
        credential.write_text(server.token("quorate", "default", audiences=()))
        self.assertIn("it has 1 key", quorate.admin("issuer refresh kubernetes"))
        self.assertNotEqual(quorate.call(first).returncode, 0)

        unseen = server.token("shop", "web")
        server.stop()
        quorate.admin("issuer update kubernetes")
        self.assertIn("failed", quorate.admin("issuer list"))
        quorate.accepts(unseen)


unittest.main()
