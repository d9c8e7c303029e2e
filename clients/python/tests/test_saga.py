"""Starting and following sagas, with the real runner; and the barrier in real databases."""

import asyncio
import contextlib
import http.server
import json
import subprocess
import threading
import uuid
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest
from databases import Database, rows

import quorate
from quorate import Barrier, SagaStep
from quorate.testing import Cluster


def call(database: Database, barrier: Barrier) -> str:
    """A participant, whose work is a row that names the call."""
    with database.connect() as connection:
        try:
            runs = barrier.enter(connection)
        except quorate.StepRefused:
            connection.rollback()
            return "refused"
        if runs:
            rows(connection, f"INSERT INTO items VALUES ('{barrier.saga_id} {barrier.step} {barrier.operation}')")
        connection.commit()
        return "ran" if runs else "skipped"


@pytest.fixture(params=["orders", "stock"])
def database(request: pytest.FixtureRequest) -> Database:
    database: Database = request.getfixturevalue(request.param)
    with database.connect() as connection:
        Barrier.create_table(connection)
    return database


@pytest.mark.parametrize(
    "calls",
    [
        "action:ran action:skipped compensate:ran compensate:skipped action:refused confirm:refused",
        "compensate:skipped action:refused",
        "confirm:refused action:ran confirm:ran confirm:skipped action:skipped compensate:refused",
    ],
)
def test_the_barrier_makes_repeated_and_reordered_calls_harmless(database: Database, calls: str) -> None:
    saga = uuid.uuid4().hex
    operations = [text.partition(":")[0] for text in calls.split()]
    assert (
        " ".join(f"{operation}:{call(database, Barrier('q', saga, 's', operation))}" for operation in operations)
        == calls
    )


def test_racing_calls_leave_an_action_with_its_compensation_or_neither(database: Database) -> None:
    with ThreadPoolExecutor(4) as pool:
        for _ in range(5):
            saga = uuid.uuid4().hex
            barriers = [Barrier("q", saga, "s", operation) for operation in ("action", "compensate") * 2]
            results = list(pool.map(lambda barrier: call(database, barrier), barriers))
            assert results[0::2].count("ran") == results[1::2].count("ran") <= 1


def test_the_barrier_needs_a_transaction_and_is_rolled_back_with_it(database: Database) -> None:
    barrier = Barrier("q", uuid.uuid4().hex, "s", "action")
    with database.connect(autocommit=True) as connection, pytest.raises(ValueError, match="needs a transaction"):
        barrier.enter(connection)

    async def enter() -> bool:
        async with await database.aconnect() as connection:
            runs = await barrier.aenter(connection)
            await connection.rollback()
            return runs

    assert asyncio.run(enter())
    assert call(database, barrier) == "ran"


@contextlib.contextmanager
def participant(database: Database) -> Iterator[str]:
    """Serves steps through the barrier. It refuses an action if the payload asks for that."""

    class Handler(http.server.BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            payload = json.loads(self.rfile.read(int(self.headers["content-length"])))
            barrier = Barrier.from_headers(self.headers)
            refuses = payload == {"refuse": True} and barrier.operation == "action"
            self.send_response(409 if refuses or call(database, barrier) == "refused" else 200)
            self.send_header("content-length", "0")
            self.end_headers()

        def log_message(self, *_: Any, **__: Any) -> None:
            pass

    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, args=(0.05,), daemon=True).start()
        try:
            yield f"http://127.0.0.1:{server.server_port}"
        finally:
            server.shutdown()


def test_the_runner_carries_out_sagas_from_python(cluster: Cluster, client: quorate.Client, orders: Database) -> None:
    sagas = client.sagas("trips")
    with orders.connect() as connection:
        Barrier.create_table(connection)
    with participant(orders) as url, contextlib.ExitStack() as stack:
        pay = SagaStep("pay", f"{url}/pay", f"{url}/refund", confirm=f"{url}/settle")
        book = SagaStep("book", f"{url}/book", f"{url}/cancel", payload={"refuse": True})
        assert [sagas.start("good", [pay]), sagas.start("bad", [pay, book]), sagas.start("good", [pay])] == [1, 1, 0]
        assert (sagas.describe("bad").state, sagas.describe("bad").step) == ("running", "pay")
        with pytest.raises(TimeoutError):
            sagas.wait("good", 0.05)

        command = [cluster._program, "saga", "run", "--queue", "trips", "--allow", url]
        variables = {"QUORATE_ENDPOINTS": ",".join(cluster.endpoints), "QUORATE_TIMEOUT": "20s"}
        runner = stack.enter_context(subprocess.Popen(command, env=variables))
        stack.callback(runner.kill)
        good, bad = sagas.wait("good", 60), sagas.wait("bad", 60)

    assert (good.state, bad.state) == ("completed", "compensated")
    assert "409" in bad.cause
    assert [event.step for event in bad.history if event.type == "StepCompensated"] == ["book", "pay"]
    work = {id for (id,) in orders.run("SELECT id FROM items WHERE id LIKE 'good %' OR id LIKE 'bad %'")}
    assert work == {"good pay action", "good pay confirm", "bad pay action", "bad pay compensate"}
    assert not sagas.start("good", [pay])
    with pytest.raises(quorate.AlreadyExists):
        sagas.start("good", [book])
    with pytest.raises(quorate.SagaNotFound):
        client.sagas("trip").describe("good")


def test_a_start_has_the_event_id_that_rust_gives_it(client: quorate.Client) -> None:
    client.sagas().start("order-7", [SagaStep("pay", "http://[::1]:80/pay?a=%20")])
    [event] = [event for event in client.events.read("sagas") if event.key == b"order-7"]
    assert event.id == "4c1dcb9f-ed39-858e-b6c2-bd63b34d415e"


@pytest.mark.parametrize(
    "url",
    ["bank/pay", "http://a@b/", "http://b:70000/", "http://b/a/../c", "http://b/%2e", "http://[:]/", "grpc://b/S"],
)
def test_a_url_that_a_runner_cannot_parse_is_refused_at_the_start(client: quorate.Client, url: str) -> None:
    with pytest.raises(ValueError):
        client.sagas().start("malformed", [SagaStep("pay", url)])


def test_abandon_leaves_a_key_that_holds_no_saga(client: quorate.Client) -> None:
    client.kv.put("ordinary/url", "x")
    with pytest.raises(quorate.FailedPrecondition, match="holds no saga"):
        client.sagas("ordinary").abandon("url")
    assert client.kv.get("ordinary/url")


def test_a_second_start_distinguishes_true_from_1(client: quorate.Client) -> None:
    sagas = client.sagas("flags")
    assert sagas.start("s", [SagaStep("a", "http://p", payload={"a": 1, "b": 2})])
    assert not sagas.start("s", [SagaStep("a", "http://p", payload={"b": 2, "a": 1})])
    with pytest.raises(quorate.AlreadyExists):
        sagas.start("s", [SagaStep("a", "http://p", payload={"a": True, "b": 2})])
