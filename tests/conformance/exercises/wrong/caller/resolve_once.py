"""Resolves the service only at its start."""

import sys
import time

import grpc
from google.protobuf.wrappers_pb2 import StringValue

import quorate

client = quorate.Client()
spared = {}
known = [instance.address for instance in client.services.resolve("prices")]


def call(address, item):
    with grpc.insecure_channel(address) as channel:
        method = channel.unary_unary("/prices.v1.Prices/Quote", StringValue.SerializeToString, StringValue.FromString)
        return method(StringValue(value=item), timeout=0.5).value


def quote(number, item):
    while True:
        backends = known
        backends = [address for address in backends if spared.get(address, 0) < time.monotonic()]
        if not backends:
            time.sleep(0.05)
            continue
        address = backends[number % len(backends)]
        try:
            return call(address, item)
        except grpc.RpcError as error:
            print("failed:", address, error.code().name)
            spared[address] = time.monotonic() + 2
            number += 1


for line in sys.stdin:
    number, _, item = line.split()
    print(number, quote(int(number), item))
