"""Reads requests such as "17 quote tea", asks a backend, and answers "17 PRICE". Each answer must come within 3 seconds."""

import sys
import time

import grpc

# Both messages have one string, so they are encoded like this one, and need no generated code.
from google.protobuf.wrappers_pb2 import StringValue

import quorate

DEADLINE = 0.7  # For one call, in seconds. A request has time for several.
PAUSE = 1.0  # How long a backend is spared after a failure.

client = quorate.Client()
# A circuit breaker for each backend: it is open until this time. The first call after that is its probe.
open_until = {}


def call(address, item):
    with grpc.insecure_channel(address) as channel:
        method = channel.unary_unary("/prices.v1.Prices/Quote", StringValue.SerializeToString, StringValue.FromString)
        return method(StringValue(value=item), timeout=DEADLINE).value


def quote(number, item):
    while True:
        backends = [instance.address for instance in client.services.resolve("prices")]
        usable = [address for address in backends if open_until.get(address, 0) < time.monotonic()]
        if not usable:
            time.sleep(0.1)
            continue
        address = usable[number % len(usable)]
        try:
            return call(address, item)
        except grpc.RpcError:
            open_until[address] = time.monotonic() + PAUSE


for line in sys.stdin:
    number, _, item = line.split()
    print(number, quote(int(number), item))
