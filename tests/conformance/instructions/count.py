"""Counts the instructions of a node of one for each kind of call. Usage: count.py TOOLCHAIN

A count does not depend on the machine's load, but on how many calls share a round of consensus. So the calls of a batch
are sent in one message, and the next one follows all their answers. The least of several windows counts, because a timer
may flush the store in one of them.
"""

import json
import os
import queue
import re
import subprocess
import sys
import time
import uuid
from pathlib import Path

import grpc
from google.protobuf.empty_pb2 import Empty
from google.protobuf.unknown_fields import UnknownFieldSet

from quorate import pb
from quorate.testing import Cluster

WORK = Path(os.environ["WORK"])
FIGURES = Path(__file__).with_name("figures.json")
TOLERANCE = 1.03
WINDOWS = 4
ROUND_CALLS = 64
KEYS = 1000
VALUE_BYTES = 256
# Timers must be rare, because callgrind slows a node down fifty times, but not its clock.
FLAGS = """--heartbeat-interval 1s --election-timeout-min 5s --election-timeout-max 7s
    --slow-request 0s --keepalive-timeout 120s""".split()


def field(tag, content):
    """A field of protobuf with a length. The Python client has no messages for batches."""
    size, length = len(content), bytearray()
    while size >= 128:
        length.append(size & 127 | 128)
        size >>= 7
    return bytes([tag << 3 | 2, *length, size]) + content


def fields(message):
    return {(each.field_number, index): each.data for index, each in enumerate(UnknownFieldSet(Empty.FromString(message)))}


def request_id():
    """A UUID of version 7, as the clients send it."""
    random = uuid.uuid4().int & ((1 << 76) - 1)
    return str(uuid.UUID(int=time.time_ns() // 1_000_000 << 80 | 7 << 76 | random))


class Calls:
    """Each load returns the number of its operations."""

    def __init__(self, node):
        self.node = node
        self.channel = grpc.insecure_channel(node.address)
        self.sent = 0
        self.batches = queue.Queue()
        self.answers = self.channel.stream_stream("/quorate.batch.v1.BatchService/Exchange")(iter(self.batches.get, None))

    def key(self):
        self.sent += 1
        return f"/bench/{self.sent * 7919 % KEYS:08}".encode()

    def batched(self, path, request, rounds):
        for _ in range(rounds):
            calls = (field(2, path.encode()) + field(3, request().SerializeToString()) for _ in range(ROUND_CALLS))
            self.batches.put(b"".join(field(1, call) for call in calls))
            answered = 0
            while answered < ROUND_CALLS:
                for answer in fields(next(self.answers)).values():
                    assert all(tag != 4 for tag, _ in fields(answer)), f"a call has failed: {answer}"
                    answered += 1
        return rounds * ROUND_CALLS

    def put(self, rounds=10):
        def request():
            return pb.kv.PutRequest(key=self.key(), value=os.urandom(VALUE_BYTES), request_id=request_id())

        return self.batched("/quorate.kv.v1.KvService/Put", request, rounds)

    def append(self):
        def request():
            self.sent += 1
            event = pb.event.Event(type="Made", data=os.urandom(VALUE_BYTES))
            return pb.event.AppendRequest(stream=f"bench-{self.sent % ROUND_CALLS}", events=[event], request_id=request_id())

        return self.batched("/quorate.event.v1.EventService/Append", request, 10)

    def read(self):
        return self.batched("/quorate.kv.v1.KvService/Range", lambda: pb.kv.RangeRequest(key=self.key()), 10)

    def lock(self):
        """A free lock and its release, one at a time: a batch cannot carry them."""
        acquire, release = (self.channel.unary_unary(f"/quorate.lock.v1.LockService/{name}") for name in ("Acquire", "Release"))
        for _ in range(ROUND_CALLS):
            request = pb.lock.AcquireRequest(name="bench", ttl={"seconds": 600}, request_id=request_id())
            token = pb.lock.AcquireResponse.FromString(acquire(request.SerializeToString())).fencing_token
            release(pb.lock.ReleaseRequest(name="bench", fencing_token=token, request_id=request_id()).SerializeToString())
        return ROUND_CALLS

    def kafka_record(self):
        """Records of 100 bytes, produced in requests of 1,000."""
        records = 10_000
        settings = ["batch.num.messages=1000", "linger.ms=2000", "max.in.flight=1", "sticky.partitioning.linger.ms=900000"]
        command = ["kcat", "-P", "-b", self.node.listeners["kafka"], "-t", "bench", "-p", "0", "-m", "60"]
        lines = "".join(os.urandom(50).hex() + "\n" for _ in range(records))
        subprocess.run(command + [f"-X{setting}" for setting in settings], input=lines, text=True, check=True)
        return records


def measure():
    """The instructions for one operation of each load."""
    program = WORK / "counted"
    callgrind = f"valgrind -q --tool=callgrind --instr-atstart=no --dump-line=no --callgrind-out-file='{WORK}/counts'"
    program.write_text(f'#!/bin/sh\nexec {callgrind} "{os.environ["QUORATE_PROGRAM"]}" "$@"\n')
    program.chmod(0o755)
    with Cluster(1, program=str(program), flags=FLAGS, listeners=["kafka"], directory=WORK) as cluster:
        [node] = cluster.nodes

        def order(*words):
            subprocess.run(["vgdb", f"--pid={node.pid}", *words], check=True, capture_output=True)

        calls = Calls(node)
        calls.put(rounds=KEYS // ROUND_CALLS + 1)
        order("instrumentation", "on")
        counts, dumps = {}, 0
        for load in calls.put, calls.append, calls.read, calls.lock, calls.kafka_record:
            load()
            windows = []
            for _ in range(WINDOWS):
                order("zero")
                operations = load()
                order("dump")
                dumps += 1
                total = re.search(r"^totals: (\d+)", (WORK / f"counts.{dumps}").read_text(), re.M)[1]
                windows.append(int(total) // operations)
            print(load.__name__, windows, flush=True)
            counts[load.__name__] = min(windows)
        calls.batches.put(None)
    return counts


def main(toolchain):
    counts = measure()
    figures = json.loads(FIGURES.read_text())
    if os.environ.get("UPDATE_EXPECT"):
        figures[toolchain] = counts
        FIGURES.write_text(json.dumps(figures, indent=2) + "\n")
    if toolchain not in figures:
        sys.exit(f"there are no figures for {toolchain}; record them with UPDATE_EXPECT=1, on the commit before your change")
    with open(f"{WORK}.results", "a") as results:
        for name, count in counts.items():
            figure = figures[toolchain][name]
            print(f"{name}: {count} instructions, {count / figure - 1:+.1%} against {figure}")
            print("pass" if count <= figure * TOLERANCE else "fail", name, file=results)


main(sys.argv[1])
