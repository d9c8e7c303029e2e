"""The one client for both systems. It uses etcd's JSON gateway."""

import base64
import http.client
import itertools
import json
import random
import threading
import time
from dataclasses import dataclass

# All in seconds: between the starts of two writes, the limits of a write and of one attempt, and between two attempts.
WRITE_INTERVAL = 0.25
WRITE_TIMEOUT = 10
ATTEMPT_TIMEOUT = 7
RETRY_PAUSE = 0.5
VALUE_BYTES = 2048
NO_CLUSTER = "0"


class CallFailed(Exception):
    pass


def call(address, path, body, timeout=2):
    connection = http.client.HTTPConnection(address, timeout=timeout)
    try:
        connection.request("POST", f"/v3/{path}", json.dumps(body))
        response = connection.getresponse()
        text = response.read().decode()
    except (OSError, http.client.HTTPException) as error:
        raise CallFailed(repr(error)) from error
    finally:
        connection.close()
    if response.status != 200:
        raise CallFailed(text.strip())
    return json.loads(text)


def cluster_id_of(answer):
    """It is `NO_CLUSTER` in Quorate's first moments, and JSON omits a zero."""
    return answer["header"].get("cluster_id", NO_CLUSTER)


def encode(data):
    return base64.b64encode(data).decode()


def pair(key):
    """The key and its value, as the gateway encodes them."""
    return {"key": encode(key.encode()), "value": encode(random.Random(key).randbytes(VALUE_BYTES))}


def missing_at(address, writes):
    """The keys of those writes that a linearizable read does not return with their values."""
    answer = call(address, "kv/range", {"key": encode(b"\0"), "range_end": encode(b"\0")}, WRITE_TIMEOUT)
    stored = [{"key": row["key"], "value": row["value"]} for row in answer.get("kvs", [])]
    return {write.key for write in writes if pair(write.key) not in stored}


@dataclass
class Write:
    key: str
    started: float
    # The cluster that acknowledged the write, and how long that took.
    cluster_id: str | None = None
    seconds: float | None = None


class Writer:
    """Starts writes at a fixed rate, whether or not earlier ones have ended. Each begins at the next node."""

    def __init__(self, addresses):
        self.addresses = addresses
        self.writes = []
        self.threads = []
        self.is_stopping = threading.Event()
        self.starter = threading.Thread(target=self.start_writes, daemon=True)
        self.starter.start()

    def start_writes(self):
        while not self.is_stopping.wait(WRITE_INTERVAL):
            number = len(self.writes)
            write = Write(f"write-{number}", time.monotonic())
            thread = threading.Thread(target=self.send, args=(write, number), daemon=True)
            self.writes.append(write)
            self.threads.append(thread)
            thread.start()

    def send(self, write, first_turn):
        for turn in itertools.count(first_turn):
            remaining = write.started + WRITE_TIMEOUT - time.monotonic()
            if remaining <= 0:
                return
            address = self.addresses[turn % len(self.addresses)]
            try:
                answer = call(address, "kv/put", pair(write.key), min(ATTEMPT_TIMEOUT, remaining))
            except CallFailed as error:
                log(f"{write.key} failed at {address}: {error}")
                time.sleep(RETRY_PAUSE)
                continue
            write.seconds = time.monotonic() - write.started
            write.cluster_id = cluster_id_of(answer)
            return

    def stop(self):
        self.is_stopping.set()
        self.starter.join()
        for thread in self.threads:
            thread.join()


def log(text):
    print(f"{time.strftime('%T', time.gmtime())} {text}\n", end="", flush=True)
