"""Atomic writes, and two-phase commit over PostgreSQL and MariaDB. No resolver runs; the tests do its part."""

import asyncio
import contextlib
import uuid
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import grpc
import psycopg
import pymysql
import pytest
from databases import Database, rows

import quorate
from quorate import Event, If, Op, Step, _nodes, pb
from quorate.testing import Cluster, eventually

COMMITTED, ABORTED = pb.transaction.STATE_COMMITTED, pb.transaction.STATE_ABORTED
Tx = quorate.Transaction[quorate.Blocking]


class Shop:
    """Writes a transaction's id to both databases, a key and a stream."""

    def __init__(self, client: quorate.Client, orders: Database, stock: Database) -> None:
        self.client, self.databases = client, (orders, stock)
        self.postgres, self.mysql = orders.connect(), stock.connect()

    def order(self, tx: Tx) -> None:
        rows(tx.postgres(self.postgres), f"INSERT INTO items VALUES ('{tx.id}')")
        rows(tx.mysql(self.mysql), f"INSERT INTO items VALUES ('{tx.id}')")
        tx.put(tx.id, "placed")
        tx.append(tx.id, Event("Placed"))

    def written(self, id: str) -> list[bool]:
        found = [database.has(id) for database in self.databases] + [self.client.kv.get(id) is not None]
        with contextlib.suppress(quorate.StreamNotFound):
            return [*found, self.client.events.describe(id).version == 1]
        return [*found, False]

    def prepared(self, id: str) -> list[str]:
        return [xid for database in self.databases for xid in database.prepared(id)]

    def is_closed(self) -> list[bool]:
        return [self.postgres.closed, not self.mysql.open]

    def resolve(self, id: str) -> None:
        """Waits for the decision, and carries it out."""
        eventually(lambda: self.client.transactions.describe(id).state in (COMMITTED, ABORTED))
        verb = "COMMIT" if self.client.transactions.describe(id).state == COMMITTED else "ROLLBACK"
        orders, stock = self.databases
        # MariaDB may lose an XA COMMIT while the preparing connection is closing.
        eventually(lambda: len(stock.run("SHOW PROCESSLIST")) == 1 + self.mysql.open)
        for xid in orders.prepared(id):
            orders.run(f"{verb} PREPARED {xid}")
        for xid in stock.prepared(id):
            stock.run(f"XA {verb} {xid}")

    def expect_aborted_and_usable(self, id: str) -> None:
        assert (self.written(id), self.prepared(id)) == ([False] * 4, [])
        with self.client.transaction() as tx:
            self.order(tx)
        assert (self.written(id), self.written(tx.id)) == ([False] * 4, [True] * 4)


@pytest.fixture
def shop(client: quorate.Client, orders: Database, stock: Database) -> Iterator[Shop]:
    shop = Shop(client, orders, stock)
    yield shop
    shop.postgres.close()
    shop.mysql.close()


def at(wanted: Step, action: Callable[[str], object]) -> Callable[[Step, str], object]:
    return lambda step, id: step == wanted and action(id)


def test_a_write_has_both_keys_and_events_or_neither(client: quorate.Client) -> None:
    def write(value: str, condition: pb.kv.Compare, version: int) -> quorate.WriteResult:
        events = [Event(value)]
        return client.transactions.write(
            [condition], [Op.put("both", value)], stream="both", events=events, expected_version=version
        )

    done = write("first", If.absent("both"), 0)
    assert done and done.events
    assert [(entry.value, entry.revision) for entry in [client.kv.entry("both")] if entry] == [
        (b"first", done.revision)
    ]
    assert not write("second", If.absent("both"), 1)
    with pytest.raises(quorate.WrongExpectedVersion):
        write("third", If.exists("both"), 0)
    assert (client.kv.get("both"), [event.type for event in client.events.read("both")]) == (b"first", ["first"])


def test_a_client_warns_once_of_a_resource_without_a_resolver(
    cluster: Cluster, orders: Database, caplog: pytest.LogCaptureFixture
) -> None:
    database = orders.create("unwatched")

    def warnings(client: quorate.Client) -> int:
        caplog.clear()
        with database.connect() as connection:
            for _ in range(2):
                with client.transaction() as tx:
                    rows(tx.postgres(connection), "SELECT 1")
        return caplog.text.count("resource 'unwatched' has no resolver")

    with cluster.client() as client, cluster.client() as later:
        with database.connect() as connection:
            resource = client.transactions.init(connection, "unwatched")
        assert warnings(client) == 1
        [status] = client.transactions.resources("unwatched")
        assert status.resolver == pb.transaction.RESOLVER_STATE_NEVER
        client.call(pb.transaction.ReportRequest(resource=resource.encoded()))
        assert warnings(later) == 0


def test_a_commit_reaches_all_stores_and_closing_the_client_finishes_it(cluster: Cluster, shop: Shop) -> None:
    steps: list[str] = []
    xids: list[str] = []

    def observe(step: Step, id: str) -> None:
        steps.append(step.value)
        if step == Step.PREPARED:
            xids.extend(shop.prepared(id))

    shop.postgres.autocommit, shop.postgres.row_factory = True, psycopg.rows.dict_row
    shop.mysql.cursorclass = pymysql.cursors.DictCursor
    with cluster.client() as client, client.transaction(observer=observe) as tx:
        shop.order(tx)
        tx.append(f"{tx.id}-more", Event("Other"), expected_version=0)
    assert shop.written(tx.id) == [True] * 4
    assert shop.client.events.describe(f"{tx.id}-more").version == 1
    assert shop.postgres.autocommit
    assert " ".join(steps) == (
        "begun preparing branch-prepared branch-prepared prepared commit-sent decided "
        "branch-committed branch-committed committed finished"
    )
    branches = sorted(shop.client.transactions.describe(tx.id).branches, key=lambda branch: branch.number)
    assert [(branch.resource.name, branch.finished) for branch in branches] == [("orders", True), ("stock", True)]
    first, second = (f"{uuid.UUID(branch.resource.resource_id).hex}:{branch.number}" for branch in branches)
    assert xids == [f"'quorate:{tx.id}:{first}'", f"'{tx.id}','{second}',20820"]


def test_an_exception_in_the_block_rolls_back(shop: Shop) -> None:
    with pytest.raises(ZeroDivisionError), shop.client.transaction() as tx:
        shop.order(tx)
        raise ZeroDivisionError
    shop.expect_aborted_and_usable(tx.id)


def test_a_session_with_a_forgotten_abort_is_replaced(client: quorate.Client, monkeypatch: pytest.MonkeyPatch) -> None:
    async def forgotten(_: Tx) -> pb.transaction.CommitResponse:
        return pb.transaction.CommitResponse(transaction=pb.transaction.Transaction(state=ABORTED, cause="FORGOTTEN"))

    with monkeypatch.context() as patch:
        patch.setattr(quorate.Transaction, "_send_commit", forgotten)
        with pytest.raises(quorate.TransactionAborted), client.transaction() as first:
            first.put(first.id, "placed")
    with client.transaction() as second:
        second.put(second.id, "placed")
    assert first.id.split("-")[1] != second.id.split("-")[1]


def swallow(connection: Any, statement: str) -> None:
    with pytest.raises((psycopg.Error, pymysql.Error)):
        rows(connection, statement)


def fail_in_the_prepare(shop: Shop, _: Tx) -> None:
    rows(shop.postgres, "CREATE TABLE late (id int UNIQUE INITIALLY DEFERRED); INSERT INTO late VALUES (1), (1)")


def close_session(shop: Shop, id: str) -> None:
    shop.client.call(pb.session.CloseSessionRequest(session_id=int(id.split("-")[1], 16)))


@pytest.mark.parametrize(
    ("cause", "spoil"),
    [
        ("BRANCH_FAILED", lambda shop, tx: swallow(shop.postgres, f"INSERT INTO items VALUES ('{tx.id}')")),
        ("BRANCH_FAILED", lambda shop, tx: swallow(shop.mysql, f"INSERT INTO items VALUES ('{tx.id}')")),
        ("BRANCH_FAILED", lambda shop, tx: swallow(shop.mysql, "COMMIT")),
        ("BRANCH_FAILED", lambda shop, tx: rows(shop.postgres, "ROLLBACK AND CHAIN")),
        ("BRANCH_FAILED", fail_in_the_prepare),
        ("COMPARISON_FAILED", lambda shop, tx: tx.when(If.exists("never"))),
        ("WRONG_EXPECTED_VERSION", lambda shop, tx: tx.append("never", Event("E"), expected_version=7)),
        ("INVALID_ARGUMENT", lambda shop, tx: tx.put("", "no key")),
        ("REQUESTED", lambda shop, tx: shop.client.transactions.abort(tx.id, "by hand")),
        ("SESSION_ENDED", lambda shop, tx: close_session(shop, tx.id)),
    ],
)
def test_any_failure_aborts_the_whole_transaction(shop: Shop, cause: str, spoil: Callable[[Shop, Tx], object]) -> None:
    with pytest.raises(quorate.TransactionAborted) as caught, shop.client.transaction() as tx:
        shop.order(tx)
        spoil(shop, tx)
    assert (caught.value.cause, caught.value.transaction_id) == (cause, tx.id)
    shop.expect_aborted_and_usable(tx.id)


def test_a_swallowed_deadlock_aborts_and_leaves_the_connection_usable(shop: Shop, stock: Database) -> None:
    aborted = pytest.raises(quorate.TransactionAborted)
    with stock.connect() as rival, ThreadPoolExecutor(1) as pool, aborted, shop.client.transaction() as tx:
        shop.order(tx)
        # InnoDB rolls back the transaction that has written less, whichever of them waits first.
        rows(rival, f"INSERT INTO items VALUES ('{tx.id}a'), ('{tx.id}b'), ('{tx.id}c'), ('{tx.id}d')")
        pool.submit(rows, rival, f"INSERT INTO items VALUES ('{tx.id}')")
        with pytest.raises(pymysql.Error, match="Deadlock"):
            rows(shop.mysql, f"INSERT INTO items VALUES ('{tx.id}a')")
    shop.expect_aborted_and_usable(tx.id)


def test_a_connection_that_breaks_before_its_prepare_rolls_back_the_other_branch(shop: Shop, stock: Database) -> None:
    kill = at(Step.BRANCH_PREPARED, lambda _: stock.run(f"KILL {shop.mysql.thread_id()}"))
    with pytest.raises(quorate.TransactionAborted), shop.client.transaction(observer=kill) as tx:
        shop.order(tx)
    eventually(lambda: shop.client.transactions.describe(tx.id).state == ABORTED)
    assert (shop.written(tx.id), shop.prepared(tx.id), shop.is_closed()) == ([False] * 4, [], [False, True])


def test_a_commit_whose_second_phase_fails_succeeds_and_stays_in_doubt(cluster: Cluster, shop: Shop) -> None:
    terminate = f"SELECT pg_terminate_backend({shop.postgres.info.backend_pid}, 60000)"
    kill = at(Step.DECIDED, lambda _: shop.databases[0].run(terminate))
    with cluster.client() as client, client.transaction(observer=kill) as tx:
        shop.order(tx)
    assert [listed.resource for listed in shop.client.transactions.list() if listed.branch.transaction_id == tx.id] == [
        "orders"
    ]
    shop.resolve(tx.id)
    assert shop.written(tx.id) == [True] * 4


def test_the_application_cannot_commit_a_branch_or_bring_its_own_transaction(shop: Shop) -> None:
    with pytest.raises(psycopg.ProgrammingError), shop.client.transaction() as tx:
        shop.order(tx)
        shop.postgres.commit()
    shop.expect_aborted_and_usable(tx.id)
    for database, join in zip(shop.databases, ("postgres", "mysql"), strict=True):
        # The first of these connections was checked before, and the second was not.
        with database.connect() as fresh:
            for connection in (getattr(shop, join), fresh):
                rows(connection, f"INSERT INTO items VALUES ('{(own := uuid.uuid4().hex)}')")
                with pytest.raises(ValueError, match="inside a transaction"), shop.client.transaction() as tx:
                    getattr(tx, join)(connection)
                assert not database.has(own)
                connection.commit()
                assert database.has(own)


def interrupt(_: str) -> None:
    raise KeyboardInterrupt


@pytest.mark.parametrize("step", list(Step)[1:7])
def test_an_interrupt_closes_the_connections_and_leaves_a_decision(shop: Shop, step: Step) -> None:
    with pytest.raises(KeyboardInterrupt), shop.client.transaction(observer=at(step, interrupt)) as tx:
        shop.order(tx)
    assert shop.is_closed() == [step != Step.BRANCH_COMMITTED, True]
    if step != Step.PREPARING:
        shop.resolve(tx.id)
    outcomes = {Step.COMMIT_SENT: (False, True), Step.DECIDED: (True,), Step.BRANCH_COMMITTED: (True,)}
    assert shop.written(tx.id) in [[outcome] * 4 for outcome in outcomes.get(step, (False,))]


@pytest.mark.parametrize("abort_fails", [False, True])
def test_after_a_lost_response_only_the_answer_of_abort_counts(
    shop: Shop, monkeypatch: pytest.MonkeyPatch, abort_fails: bool
) -> None:
    unary = _nodes.Node.unary

    async def lossy(node: _nodes.Node, path: str, *rest: Any) -> tuple[bytes, str]:
        response = await unary(node, path, *rest)
        if path.endswith("/Commit") or (abort_fails and path.endswith("/Abort")):
            # As if this had been a delayed copy, and the retry were refused.
            raise quorate.ResourceExhausted("disk full", code=grpc.StatusCode.RESOURCE_EXHAUSTED, reason="NO_SPACE")
        return response

    monkeypatch.setattr(_nodes.Node, "unary", lossy)
    unknown = pytest.raises(quorate.TransactionUnknown) if abort_fails else contextlib.nullcontext()
    with unknown, shop.client.transaction() as tx:
        shop.order(tx)
    assert (len(shop.prepared(tx.id)), shop.is_closed()) == (2 * abort_fails, [abort_fails] * 2)
    shop.resolve(tx.id)
    assert shop.written(tx.id) == [True] * 4


def test_asyncio_commits_and_a_cancellation_aborts(cluster: Cluster, shop: Shop) -> None:
    async def order(client: quorate.aio.Client, ids: list[str], cancel_at: Step | None, spoils: bool = False) -> None:
        task = asyncio.current_task()
        assert task
        observer = at(cancel_at, lambda _: task.cancel()) if cancel_at else None
        orders, stock = shop.databases
        tx = client.transaction(observer=observer)
        async with await orders.aconnect() as postgres, await stock.aconnect() as mysql, tx:
            ids.append(tx.id)
            insert = f"INSERT INTO items VALUES ('{tx.id}')"
            await (await tx.postgres(postgres)).execute(insert)
            cursor = await (await tx.mysql(mysql)).cursor()
            for _ in range(1 + spoils):
                with contextlib.suppress(pymysql.IntegrityError):
                    await cursor.execute(insert)
            tx.put(tx.id, "placed")
            tx.append(tx.id, Event("Placed"))

    async def main(ids: list[str]) -> list[object]:
        async with cluster.aio_client() as client:
            orders = [
                order(client, ids, None),
                order(client, ids, Step.BRANCH_PREPARED),
                order(client, ids, None, True),
            ]
            results = [(await asyncio.gather(order, return_exceptions=True))[0] for order in orders]
            # The session is still open, so only an Abort can have decided it.
            await asyncio.to_thread(shop.resolve, ids[1])
            return [type(result) for result in results]

    ids: list[str] = []
    assert asyncio.run(main(ids)) == [type(None), asyncio.CancelledError, quorate.TransactionAborted]
    assert [shop.written(id) for id in ids] == [[True] * 4, [False] * 4, [False] * 4]


@pytest.mark.parametrize("kind", ["orders", "stock"])
def test_a_database_that_is_not_the_registered_one_is_refused(
    client: quorate.Client, request: pytest.FixtureRequest, kind: str
) -> None:
    other: Database = request.getfixturevalue(kind).create("other")

    def join() -> None:
        with other.connect() as connection, client.transaction() as tx:
            getattr(tx, other.kind)(connection)

    with pytest.raises(quorate.ResourceNotFound, match="init"):
        join()
    with other.connect() as connection:
        with pytest.raises(quorate.WrongResource):
            client.transactions.init(connection, kind)
        assert client.transactions.init(connection, f"{kind}-2") == client.transactions.init(connection, f"{kind}-2")
        with pytest.raises(quorate.WrongResource, match=f"{kind}-2"):
            client.transactions.init(connection, "renamed")
    join()
    other.run(f"UPDATE quorate_resource SET resource_id = '{uuid.uuid4()}'")
    with pytest.raises(quorate.WrongResource):
        join()
    other.run("UPDATE quorate_resource SET origin = 'elsewhere'")
    with pytest.raises(quorate.WrongResource, match="--adopt"):
        join()


def test_a_ping_cannot_reconnect_inside_a_branch(cluster: Cluster, client: quorate.Client, stock: Database) -> None:
    async def run() -> None:
        async with quorate.aio.Client(cluster.endpoints) as own, await stock.aconnect() as connection:
            with pytest.raises(quorate.TransactionAborted):
                async with own.transaction() as tx:
                    await tx.mysql(connection)
                    stock.run(f"KILL {connection.thread_id()}")
                    with pytest.raises(ConnectionError, match="cannot reconnect"):
                        await connection.ping()
            await connection.ping()

    asyncio.run(run())
