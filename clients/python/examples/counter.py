"""A member of a sharded counter, and a caller.

`python3 counter.py serve ID` serves until `leave` or `suspend` is typed.
`python3 counter.py increment NAME` prints the new value of a counter.
"""

import signal
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import grpc

# These are encoded like the messages of examples/proto/counter.proto, so this needs no generated code.
from google.protobuf.wrappers_pb2 import StringValue as Counter
from google.protobuf.wrappers_pb2 import UInt64Value as Count

import quorate

SET = "counter"
SERVICE = "counter.v1.CounterService"

client = quorate.Client()


class Counters(quorate.ShardHandler):
    """The values of each shard by their keys, and a mutex that orders its increments."""

    def __init__(self) -> None:
        self.shards: dict[int, tuple[threading.Lock, dict[bytes, int]]] = {}

    def acquire(self, grant: quorate.ShardGrant) -> None:
        values = {entry.key: int(entry.value) for entry in client.kv.scan(f"{SET}/{grant.shard}/")}
        self.shards[grant.shard] = (threading.Lock(), values)

    def release(self, grant: quorate.ShardGrant) -> None:
        self.discard(grant.shard)  # Everything is stored already.

    def discard(self, shard: int) -> None:
        self.shards.pop(shard, None)

    def increment(self, guard: quorate.ShardGuard[quorate.Blocking], name: str) -> int:
        (mutex, values), key = self.shards[guard.shard], f"{SET}/{guard.shard}/{name}".encode()
        with mutex:
            value = values.get(key, 0) + 1
            # An outage of this length also ends the session, so the shard is then loaded again.
            client.with_timeout(60).kv.put(key, str(value), lock=guard)
            values[key] = value
            return value


def serve(instance_id: str) -> None:
    counters, server = Counters(), grpc.server(ThreadPoolExecutor(16))
    address = f"127.0.0.1:{server.add_insecure_port('127.0.0.1:0')}"
    member = client.shards.member(SET, address, counters, instance_id=instance_id, ttl=4)

    def increment(request: Counter, context: grpc.ServicerContext, freezes: bool = False) -> Count:
        try:
            with member.enter(request.value) as guard:
                if freezes:
                    signal.raise_signal(signal.SIGSTOP)
                return Count(value=counters.increment(guard, request.value))
        except quorate.NotOwner as refusal:
            refusal.abort(context)
        except quorate.WrongFencingToken as error:
            if freezes:
                context.abort(error.code, str(error))
            # The write had no effect, so the router may repeat the call at the new owner.
            quorate.NotOwner(guard.shard, guard.fencing_token).abort(context)
        raise AssertionError("abort does not return")

    methods = {"Increment": increment, "FreezeAndIncrement": lambda *call: increment(call[0], call[1], freezes=True)}
    codec = (Counter.FromString, Count.SerializeToString)
    handlers = {name: grpc.unary_unary_rpc_method_handler(method, *codec) for name, method in methods.items()}
    server.add_generic_rpc_handlers([grpc.method_handlers_generic_handler(SERVICE, handlers)])
    server.start()
    for stop in signal.SIGTERM, signal.SIGHUP:  # They act like Ctrl-C, so the member deregisters.
        signal.signal(stop, signal.default_int_handler)
    with member:
        if sys.stdin.readline().strip() != "leave":
            member.suspend()
    # grpcio cancels the calls that arrive while it stops, so it refuses calls until the routers know of the end.
    time.sleep(2)
    server.stop(grace=10).wait()


def call(name: str) -> None:
    with client.shards.router(SET) as router:
        # With generated code: CounterServiceStub(router.channel(name)).Increment
        method = router.channel(name).unary_unary(f"/{SERVICE}/Increment", Counter.SerializeToString, Count.FromString)
        print(method(Counter(value=name), timeout=30).value)


if __name__ == "__main__":
    match sys.argv[1:]:
        case ["serve", instance_id]:
            serve(instance_id)
        case ["increment", name]:
            call(name)
        case _:
            sys.exit(__doc__)
