"""An application on the Python client, which runs while its cluster is upgraded.

Each line of standard input is a JSON list with a method of `Shop` and its arguments, and gets one line with its error or
null. The client retries for a minute, so no outcome is unknown: every exception is a failure, and the checks are exact.
"""

import collections
import contextlib
import itertools
import json
import sys
import threading
import time
import traceback
import uuid

import quorate
from quorate import Event, If, Op, pb

import checks

tx = pb.transaction
SHARDS, PAUSE_SECONDS, WAIT_SECONDS = 4, 0.1, 120
DATABASE = tx.Resource(name="shop/db", resource_id=str(uuid.uuid4()))

SOURCE = """CREATE SOURCE `shop/orders` (n BIGINT, customer BIGINT, ts TIMESTAMP(3), WATERMARK FOR ts AS ts - INTERVAL '1' SECOND)
    FROM STREAM 'shop/orders'"""
# Each has another kind of state in its checkpoints. `checks.results` computes what they must append.
QUERIES = {
    "totals": "SELECT customer, SUM(n) AS total FROM `shop/orders` GROUP BY customer",
    "windows": """SELECT MIN(n) AS low, SUM(n) AS total
        FROM TABLE(TUMBLE(TABLE `shop/orders`, DESCRIPTOR(ts), INTERVAL '100' SECOND)) GROUP BY window_start, window_end""",
    "halves": "SELECT a.n AS n, b.n AS half FROM `shop/orders` a JOIN `shop/orders` b ON a.n = 2 * b.n",
}


def wait_until(what, holds):
    deadline = time.monotonic() + WAIT_SECONDS
    while not holds():
        assert time.monotonic() < deadline, f"gave up waiting until {what()}"
        time.sleep(PAUSE_SECONDS)


class Stateless(quorate.ShardHandler):
    def acquire(self, grant): ...
    def release(self, grant): ...
    def discard(self, shard): ...


class Shop:
    def __init__(self, token):
        self.client = quorate.Client(timeout=60, reconnect_timeout=60, token=token)
        self.held, self.stopping, self.threads = contextlib.ExitStack(), threading.Event(), []
        self.errors, self.successes = [], collections.Counter()
        self.orders, self.watched, self.subscribed, self.billed = 0, [], [], []
        self.members, self.carts, self.guards = [], collections.defaultdict(list), {}
        self.numbers, self.paid, self.open = itertools.count(1), [], {}

    def start(self):
        client = self.client
        # Both must last for the whole run.
        self.lock = self.held.enter_context(client.lock("shop/till", ttl=30))
        self.session = self.held.enter_context(client.session(ttl=30))
        self.cluster_id = uuid.UUID(client.call(pb.cluster.StatusRequest()).cluster_id).hex
        client.call(tx.RegisterResourceRequest(resource=DATABASE))
        client.kv.put("shop/count", "0")
        client.sql(SOURCE)
        for name, query in QUERIES.items():
            client.sql(f"CREATE QUERY `shop/{name}` AS INSERT INTO STREAM 'shop/{name}' {query}")
        client.groups.create("shop/billing", stream="shop/orders", strategy="ordered-by-stream", ack_timeout=5, max_attempts=100)
        client.shards.define("shop/carts", "shop/cart", SHARDS)
        self.members = [self.join(), self.join()]

        changes = self.held.enter_context(client.kv.watch("shop/count"))
        events = self.held.enter_context(client.events.subscribe("shop/orders"))
        self.follow("watch", changes, lambda change: self.watched.append(int(change.value)))
        self.follow("subscription", events, lambda event: self.subscribed.append(event.json()["n"]))
        self.consumers = [client.groups.consumer("shop/billing", name=name) for name in ("a", "b")]
        self.successes["group"] = 0
        self.consuming = [self.spawn(consumer.run, self.bill) for consumer in self.consumers]
        for step in (self.order, self.fill_cart, self.pay):
            self.successes[step.__name__] = 0
            self.threads.append(self.spawn(self.repeat, step))

    def spawn(self, function, *arguments):
        def run():
            try:
                function(*arguments)
            except Exception:
                self.errors.append(traceback.format_exc(limit=3))

        thread = threading.Thread(target=run, daemon=True)
        thread.start()
        return thread

    def repeat(self, step):
        while not self.stopping.wait(PAUSE_SECONDS):
            with contextlib.suppress(quorate.NotOwner):
                step()
                self.successes[step.__name__] += 1

    def follow(self, name, stream, note):
        def run():
            for item in stream:
                note(item)
                self.successes[name] += 1

        self.successes[name] = 0
        self.spawn(run)

    def order(self):
        """Writes a key and an event together. A lost or repeated write fails the next comparison."""
        n = self.orders + 1
        event = Event("Placed", {"n": n, "customer": n % 3, "ts": time.strftime("%F %T", time.gmtime(n))})
        when = [If.value("shop/count", str(n - 1)), If.held(self.lock)]
        done = self.client.transactions.write(when, [Op.put("shop/count", str(n))], stream="shop/orders", events=[event])
        assert done.succeeded, f"order {n} found another count, or has lost its lock"
        self.orders = n

    def bill(self, delivery):
        n = delivery.json()["n"]
        if n % 10 == 5 and delivery.attempt == 1:
            raise quorate.Retry(delay=0.1)
        self.billed.append(n)
        self.successes["group"] += 1
        if n % 10 == 0:
            raise quorate.Park("a round number")

    def join(self):
        return self.client.shards.member("shop/carts", "127.0.0.1:1", Stateless(), ttl=30).__enter__()

    def fill_cart(self):
        n = next(self.numbers)
        key = str(n)
        shard = quorate.shard_of(key, SHARDS)
        member = next((member for member in self.members if shard in member.shards), self.members[0])
        with member.enter(key) as guard:
            self.client.events.append(f"shop/cart-{shard}", Event("Added", [guard.fencing_token, n]), lock=guard)
            self.carts[shard].append([guard.fencing_token, n])
            self.guards[member] = guard

    def replace_member(self):
        """Hands shards over. The token of the member that has left must then be refused."""
        leaving, staying = self.members
        self.wait(lambda: "the member has served a shard", lambda: leaving in self.guards)
        self.members = [leaving, staying, self.join()]
        leaving.leave()
        self.members = self.members[1:]
        with checks.raises(quorate.WrongFencingToken):
            self.client.kv.put("shop/fenced", "", lock=self.guards.pop(leaving))

    # The application plays its database too: a node only stores decisions.
    def begin(self, session=None):
        return f"{self.cluster_id}-{(session or self.session).id:x}-{next(self.numbers):x}"

    def commit(self, transaction, expected=tx.STATE_COMMITTED):
        keys = pb.kv.TxnRequest(success=[Op.put(f"shop/paid/{transaction}", "")])
        events = pb.event.AppendRequest(stream="shop/payments", events=[{"type": "Paid", "data": transaction.encode()}])
        request = tx.CommitRequest(transaction_id=transaction, branches=[{"resource": DATABASE}], keys=keys, events=events)
        outcome = self.client.call(request).transaction
        assert outcome.state == expected, outcome
        if expected == tx.STATE_COMMITTED:
            self.paid.append(transaction)

    def finish_branch(self, transaction):
        self.client.call(tx.FinishRequest(resources=[{"resource": DATABASE, "branches": [{"transaction_id": transaction}]}]))

    def pay(self):
        transaction = self.begin()
        self.commit(transaction)
        self.finish_branch(transaction)

    def leave_transactions_open(self):
        """Checks the verdicts on those of all earlier stages, decides one of them, and adds one in each state."""
        self.require_verdicts()
        undecided = [transaction for transaction, verdict in self.open.items() if verdict == tx.VERDICT_WAIT]
        for transaction in undecided[-1:]:
            self.commit(transaction)
            self.open[transaction] = tx.VERDICT_COMMIT
        self.open |= {self.begin(): tx.VERDICT_WAIT, self.begin(): tx.VERDICT_WAIT}
        aborted = self.begin()
        self.client.call(tx.AbortRequest(transaction_id=aborted))
        with self.client.session() as short:
            abandoned = self.begin(short)
        self.open |= {aborted: tx.VERDICT_ROLLBACK, abandoned: tx.VERDICT_ROLLBACK}

    def require_verdicts(self):
        request = tx.ResolveRequest(resource=DATABASE, branches=[{"transaction_id": transaction} for transaction in self.open])
        checks.same(list(self.client.call(request).verdicts), list(self.open.values()))

    def wait(self, what, holds):
        wait_until(what, lambda: self.errors or holds())
        assert not self.errors, "\n".join(self.errors)

    def await_progress(self):
        """Waits until each part has made progress from now on, and each query has committed it."""
        before = self.successes.copy()
        stalled = lambda: [name for name in before if self.successes[name] < before[name] + 5]
        self.wait(lambda: f"{stalled()} make progress", lambda: not stalled())
        self.await_queries()

    def await_queries(self):
        (last,) = self.client.events.read("shop/orders", backwards=True, limit=1)
        queries = lambda: self.client.call(pb.sql.ListQueriesRequest()).queries
        self.wait(queries, lambda: all(query.progress.position >= last.position for query in queries()))

    def query_owners(self):
        return {query.name: query.node_id for query in self.client.call(pb.sql.ListQueriesRequest()).queries}

    def finish(self):
        self.stopping.set()
        for thread in self.threads:
            thread.join()
        group = lambda: self.client.groups.describe("shop/billing")
        self.wait(group, lambda: group().lag == 0)
        self.wait(lambda: "the streams have the last order", lambda: self.orders in self.watched and self.orders in self.subscribed)
        self.await_queries()
        for consumer, thread in zip(self.consumers, self.consuming):
            consumer.stop()
            thread.join()
        self.wait(str, lambda: True)
        return self.successes

    def read(self, stream):
        return [event.json() for event in self.client.events.read(stream)]

    def check_orders(self):
        expected = list(range(1, self.orders + 1))
        for found in ([order["n"] for order in self.read("shop/orders")], self.watched, self.subscribed):
            checks.exactly(found, expected)
        assert self.client.kv.get("shop/count") == b"%d" % self.orders
        self.lock.check()

    def check_group(self):
        # An event may be delivered again, but only before the next one.
        checks.exactly([n for n, _ in itertools.groupby(self.billed)], list(range(1, self.orders + 1)))
        parked = [event.json()["n"] for event in self.client.groups.parked("shop/billing")]
        checks.exactly(parked, list(range(10, self.orders + 1, 10)))

    def check_shards(self):
        for shard in range(SHARDS):
            found = self.read(f"shop/cart-{shard}")
            checks.exactly(found, self.carts[shard])
            checks.exactly([token for token, _ in found], sorted(token for token, _ in found))

    def check_transactions(self):
        self.require_verdicts()
        in_doubt = lambda: sorted(branch.branch.transaction_id for branch in self.client.transactions.list("shop/db"))
        checks.exactly(in_doubt(), sorted(key for key, verdict in self.open.items() if verdict == tx.VERDICT_COMMIT))
        for transaction, verdict in self.open.items():
            if verdict != tx.VERDICT_COMMIT:
                self.commit(transaction, tx.STATE_COMMITTED if verdict == tx.VERDICT_WAIT else tx.STATE_ABORTED)
            self.finish_branch(transaction)
        checks.same(in_doubt(), [])
        checks.exactly(sorted(event.data.decode() for event in self.client.events.read("shop/payments")), sorted(self.paid))
        checks.exactly([entry.key.decode().removeprefix("shop/paid/") for entry in self.client.kv.scan("shop/paid/")], sorted(self.paid))

    def check_queries(self):
        for name, expected in checks.results(self.orders).items():
            checks.exactly([(event.type, event.json()) for event in self.client.events.read(f"shop/{name}")], expected)

    def check_view(self):
        """Reads the materialized view that the test has created."""
        rows = lambda: {row["customer"]: row["total"] for row in self.client.sql("SELECT * FROM `shop/view`")}
        self.wait(rows, lambda: rows() == {n % 3: sum(range(n, self.orders + 1, 3)) for n in (1, 2, 3)})
        self.client.sql("DROP MATERIALIZED VIEW `shop/view`")

    def clear(self):
        """Removes all that the namespace has."""
        client = self.client
        for member in self.members:
            member.leave()
        self.held.close()
        client.shards.delete("shop/carts")
        client.groups.delete("shop/billing")
        client.call(tx.DeleteResourceRequest(name=DATABASE.name))
        for name in QUERIES:
            client.sql(f"DROP QUERY `shop/{name}`")
        client.sql("DROP SOURCE `shop/orders`")
        client.kv.delete("shop/count")
        client.kv.delete("shop/paid/", prefix=True)
        for name in ["orders", "payments", *QUERIES, *(f"cart-{shard}" for shard in range(SHARDS))]:
            client.events.delete(f"shop/{name}")
            client.events.erase(f"shop/{name}")


def main():
    shop = Shop(sys.argv[1])
    for line in sys.stdin:
        method, *arguments = json.loads(line)
        try:
            print(json.dumps({"result": getattr(shop, method)(*arguments)}), flush=True)
        except Exception:
            print(json.dumps({"error": traceback.format_exc(limit=3)}), flush=True)


main()
