"""The Python client of the part xds. client_test.go describes its input and output."""

import sys

import grpc

channels = {}
for line in sys.stdin:
    target, method, *headers = line.split()
    if target not in channels:
        channels[target] = grpc.insecure_channel(target)
    call = channels[target].unary_unary(method)
    try:
        reply = call(b"", timeout=60, metadata=list(zip(headers[::2], headers[1::2])))
        # A short StringValue begins with a tag and a length.
        print(reply[2:].decode(), flush=True)
    except grpc.RpcError as error:
        print(f"!{error.code().value[0]} {error.details()!r}", flush=True)
