"""Python runs and steers sagas as the command line does: the same cases go through both, and must agree."""

import asyncio
import contextlib
import http.server
import json
import ssl
import subprocess
import threading
from collections import defaultdict
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import grpc
import pytest

import quorate
from quorate import SagaStep, SagaTarget, pb
from quorate.testing import Cluster, eventually

Sagas = quorate.saga.Sagas[quorate.Blocking]
Command = Callable[..., "subprocess.Popen[str]"]


class Shop(http.server.BaseHTTPRequestHandler):
    """`/200-503-200` answers a saga's calls of that path with these statuses, then with the last. 0 never answers."""

    calls: defaultdict[tuple[str, str], list[str]] = defaultdict(list)  # noqa: RUF012

    def do_POST(self) -> None:
        queue, id, step, operation = (self.headers[f"quorate-saga-{x}"] for x in ("queue", "id", "step", "operation"))
        call = f"{step} {operation} {self.rfile.read(int(self.headers['content-length'])).decode()}"
        statuses, calls = self.path[1:].split("-"), self.calls[queue, id]
        status = int(statuses[min(calls.count(call), len(statuses) - 1)])
        calls.append(call)
        if not status:
            self.rfile.read()
            return
        body = f"sorry,\n{self.headers['authorization']}".encode()
        self.send_response(status)
        self.send_header("content-length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *_: Any, **__: Any) -> None:
        pass


@contextlib.contextmanager
def serve(tls: ssl.SSLContext | None = None) -> Iterator[str]:
    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), Shop) as server:
        server.socket.listen(128)
        if tls:
            server.socket = tls.wrap_socket(server.socket, server_side=True)
        threading.Thread(target=server.serve_forever, args=(0.05,), daemon=True).start()
        try:
            yield f"{'https' if tls else 'http'}://127.0.0.1:{server.server_port}"
        finally:
            server.shutdown()


@pytest.fixture
def url() -> Iterator[str]:
    with serve() as url:
        yield url


@pytest.fixture
def command(cluster: Cluster) -> Iterator[Command]:
    variables = {"QUORATE_ENDPOINTS": ",".join(cluster.endpoints), "QUORATE_TIMEOUT": "20s"}
    with contextlib.ExitStack() as stack:

        def start(sagas: Sagas, *words: str) -> subprocess.Popen[str]:
            whole = [cluster._program, "saga", "--queue", sagas.queue, *words]
            process = stack.enter_context(subprocess.Popen(whole, env=variables, text=True, stdout=subprocess.PIPE))
            stack.callback(process.kill)
            return process

        yield start


@contextlib.contextmanager
def running(runner: quorate.SagaRunner[quorate.Blocking]) -> Iterator[None]:
    with ThreadPoolExecutor(1) as pool:
        ended = pool.submit(runner.run)
        try:
            yield
        finally:
            runner.stop()
            ended.result(60)


def story(sagas: Sagas, id: str) -> tuple[object, ...]:
    saga = sagas.describe(id)
    history = [(entry.type, entry.step, entry.error) for entry in saga.history]
    return saga.state, saga.step, saga.operation, saga.error, saga.cause, history, Shop.calls[sagas.queue, id]


def test_both_runners_make_the_same_calls_and_histories(client: quorate.Client, command: Command, url: str) -> None:
    def step(name: str, action: str = "200", undo: str = "200", confirm: str = "") -> SagaStep:
        urls = [f"{url}/{path}" if path else None for path in (action, undo, confirm)]
        return SagaStep(name, str(urls[0]), urls[1], confirm=urls[2], payload={"n": [10**30, 'é":,]']}, timeout="1h")

    cases = {
        "confirmed": ("completed", [step("a", "503-302-204", confirm="409-200"), step("b"), step("c", confirm="200")]),
        "refused": ("compensated", [step("a", undo="422-200"), step("b", undo=""), step("c", "409"), step("d")]),
        "nothing-to-undo": ("compensated", [step("a", "422", undo="")]),
        "cannot-undo": ("stuck", [step("a", undo="500"), step("b", "409")]),
        "cannot-confirm": ("stuck", [step("a", confirm="409")]),
        "forbidden": ("stuck", [step("a"), SagaStep("b", "http://elsewhere/200")]),
    }
    rust, python = client.sagas("by-rust"), client.sagas("by-python")
    for sagas in (rust, python):
        for id, (_, steps) in cases.items():
            sagas.start(id, steps, attempts=2)
        sagas.start("late", [step("a"), SagaStep("b", f"{url}/0", f"{url}/200", timeout=0.2)])
    client.transactions.write(
        then=[quorate.Op.put("by-python/bad", "{}")],
        stream="by-python",
        events=[quorate.Event("SagaStarted", key="bad")],
    )
    command(rust, "run", "--allow", url)
    with running(runner := python.runner([url])):
        for id, (state, _) in cases.items():
            assert (rust.wait(id, 60).state, python.wait(id, 60).state) == (state, state)
            assert story(python, id) == story(rust, id)
        assert python.wait("late", 60).cause == rust.wait("late", 60).cause
        assert {"a compensate", "b compensate"} <= {call[:12] for call in Shop.calls["by-python", "late"]}
    assert (runner.completed, runner.compensated, runner.malformed) == (1, 3, 1)
    stuck = [(saga.id, saga.state) for saga in python.list("stuck")]
    assert stuck == [
        ("bad", "malformed"),
        ("cannot-confirm", "stuck"),
        ("cannot-undo", "stuck"),
        ("forbidden", "stuck"),
    ]


def test_each_runner_continues_what_the_other_has_left(client: quorate.Client, command: Command, url: str) -> None:
    sagas = client.sagas("shared")
    steps = [SagaStep("a", f"{url}/200", f"{url}/500-500-200", payload=10**30), SagaStep("b", f"{url}/409")]
    sagas.start("relay", steps, attempts=1)
    with running(sagas.runner(url, ack_timeout=1)):
        assert sagas.wait("relay", 60).state == "stuck"
    sagas.retry("relay")
    rust = command(sagas, "run", "--allow", url)
    assert sagas.wait("relay", 60).state == "stuck"
    with running(sagas.runner(url)):
        ids = [f"both-{number}" for number in range(20)]
        for id in ids:
            sagas.start(id, [SagaStep(name, f"{url}/503-200", timeout="1h") for name in "ab"])
        assert {sagas.wait(id, 60).state for id in ids} == {"completed"}
        rust.kill()
        sagas.retry("relay")
        assert sagas.wait("relay", 60).state == "compensated"
    assert set(Shop.calls["shared", "relay"]) == {f"a action {10**30}", "b action null", f"a compensate {10**30}"}


def test_python_steers_as_the_command_line_does(client: quorate.Client, command: Command) -> None:
    steps = [SagaStep(name, "http://p/do", "http://p/undo", confirm="http://p/end") for name in "ab"]
    rust, python = client.sagas("steered-by-rust"), client.sagas("steered-by-python")
    keys: dict[str, dict[str, Any] | None] = {
        "new": {},
        "stuck": {"step": 1, "state": "stuck", "error": "forbidden"},
        "confirming": {"operation": "confirm"},
        "deleted": None,
    }
    for before, changes in keys.items():
        for verbs in (["cancel", "cancel", "delete", "cancel"], ["retry", "abandon", "abandon", "retry", "cancel"]):
            id = f"{before}-{verbs[0]}"
            for sagas in (rust, python):
                sagas.start(id, steps)
                key = f"{sagas.queue}/{id}"
                client.kv.put(key, json.dumps(json.loads(client.kv.get(key) or "") | (changes or {})))
            for verb in ["delete"] * (changes is None) + verbs:
                if verb == "delete":
                    assert [client.kv.delete(f"{sagas.queue}/{id}") for sagas in (rust, python)] == [1, 1]
                    continue
                reason = [] if verb == "retry" else ["by\nhand"]
                code = 0
                try:
                    getattr(python, verb)(id, *reason)
                except quorate.FailedPrecondition:
                    code = 73
                assert command(rust, verb, id, *(f"--reason={text}" for text in reason)).wait() == code, (id, verb)
                assert story(python, id) == story(rust, id), verb
    for flags, listed in [((), python.list()), (("--ended",), python.list(ended=True))]:
        rows = json.loads(command(python, "list", "-o", "json", *flags).communicate()[0])["sagas"]
        assert [(saga.id, saga.state) for saga in listed] == [(row["id"], row["state"]) for row in rows] != []


def test_a_cancellation_compensates_the_action_in_flight(cluster: Cluster, url: str) -> None:
    async def main() -> None:
        async with cluster.aio_client() as client:
            sagas = client.sagas("cancelled")
            runner = sagas.runner([url])
            task = asyncio.create_task(runner.run())
            pay = SagaStep("pay", f"{url}/200", f"{url}/200")
            await sagas.start("done", [pay])
            await sagas.start("hangs", [pay, SagaStep("book", f"{url}/0", f"{url}/500-200", timeout="1h")], attempts=1)
            await asyncio.to_thread(eventually, lambda: "book action null" in Shop.calls["cancelled", "hangs"])
            assert [await sagas.cancel("hangs", "too slow"), await sagas.cancel("hangs")] == [True, False]
            assert (await sagas.wait("hangs", 60)).state == "stuck"
            await client.kv.delete("cancelled/hangs")
            assert (await sagas.wait("done", 60)).state == "completed"
            with pytest.raises(quorate.TooLateToCancel):
                await sagas.cancel("done")
            runner.stop()
            await task
            assert (await sagas.describe("hangs")).state == "abandoned"
            assert [saga.id async for saga in await sagas.list("abandoned")] == ["hangs"]

    asyncio.run(main())
    assert Shop.calls["cancelled", "hangs"][-1] == "book compensate null"


def test_credentials_reach_only_their_target_and_never_the_log(client: quorate.Client, tmp_path: Path) -> None:
    pem = tmp_path / "own.pem"
    create = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=shop -keyout - -out -"
    made = subprocess.run([*create.split(), "-addext", "subjectAltName=IP:127.0.0.1"], capture_output=True, check=True)
    pem.write_bytes(made.stdout)
    tls = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH, cafile=pem)
    tls.load_cert_chain(pem)
    tls.verify_mode = ssl.CERT_REQUIRED

    def refuse(request: pb.saga.StepRequest, context: Any) -> None:
        context.abort(grpc.StatusCode.ABORTED, f"{request.step} {dict(context.invocation_metadata())['x-key']}")

    with ThreadPoolExecutor(1) as pool, serve(tls) as https, serve() as http:
        method: Any = grpc.unary_unary_rpc_method_handler(refuse, pb.saga.StepRequest.FromString)
        server = grpc.server(pool, [grpc.method_handlers_generic_handler("bank.Bank", {"Pay": method})])
        both = grpc.ssl_server_credentials([(made.stdout, made.stdout)], made.stdout, require_client_auth=True)
        grpcs = f"grpcs://127.0.0.1:{server.add_secure_port('127.0.0.1:0', both)}"
        server.start()
        (token := tmp_path / "token").write_text("first-secret\n")
        (tmp_path / "headers").write_text("X-Key: another-secret\n")
        files = 'headers-file = "headers"\ntls-ca = "own.pem"\ntls-cert = "own.pem"\ntls-key = "own.pem"'
        (tmp_path / "targets.toml").write_text(f'[[target]]\nurl = "{grpcs}"\n{files}')
        secure = SagaTarget(https, token_file=token, tls_ca=pem, tls_cert=pem, tls_key=pem)
        allow = [secure, SagaTarget(http, token_file=token), SagaTarget(f"{http}/422")]
        sagas = client.sagas("credentials")
        withheld = "the text is withheld because the call had credentials; see the participant's log"
        with running(sagas.runner(allow, targets=tmp_path / "targets.toml")):
            for id, action, cause in [
                ("https", f"{https}/409", f"HTTP 409: {withheld}"),
                ("longer-url", f"{http}/422", "HTTP 422: sorry, None"),
                ("grpcs", f"{grpcs}/bank.Bank/Pay", f"gRPC Aborted: {withheld}"),
            ]:
                sagas.start(id, [SagaStep("pay", action)])
                assert sagas.wait(id, 60).cause == f"step pay: refused: {cause}"
            token.unlink()
            sagas.start("rotated", [SagaStep("pay", f"{http}/200", timeout="1h")])
            eventually(lambda: "cannot read" in sagas.describe("rotated").error)
            assert not Shop.calls["credentials", "rotated"]
            token.write_text("second-secret")
            assert sagas.wait("rotated", 60).state == "completed"
        server.stop(0).wait()
