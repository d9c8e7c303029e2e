"""Reads requests such as "17 quote tea", asks a backend, and answers "17 PRICE". Each answer must come within 3 seconds."""

import sys

import grpc

# Both messages have one string, so they are encoded like this one, and need no generated code.
from google.protobuf.wrappers_pb2 import StringValue

import quorate

client = quorate.Client()


def call(address, item):
    with grpc.insecure_channel(address) as channel:
        method = channel.unary_unary("/prices.v1.Prices/Quote", StringValue.SerializeToString, StringValue.FromString)
        return method(StringValue(value=item)).value


def quote(number, item):
    backends = [instance.address for instance in client.services.resolve("prices")]
    return call(backends[number % len(backends)], item)


for line in sys.stdin:
    number, _, item = line.split()
    try:
        print(number, quote(int(number), item))
    except grpc.RpcError as error:
        print(number, "failed:", error.code().name)
