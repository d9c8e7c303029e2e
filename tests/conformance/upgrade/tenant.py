"""Fills a namespace with each kind of row that level 1 does not count in full, and removes them kind by kind.

quotas_test.go compares the usage after each step.
"""

import contextlib

from quorate import Event, Op, pb

# At level 1, a deletion has at most 10,000 keys.
KEYS, STREAMS, PARKED = 10_500, 20, 50


@contextlib.contextmanager
def raises(kind):
    try:
        yield
    except kind:
        return
    raise AssertionError(f"no {kind.__name__} was raised")


def fill(client, name):
    for first in range(0, KEYS, 125):
        client.kv.txn(then=[Op.put(f"{name}/k/{number:05}", "v") for number in range(first, first + 125)])
    for number in range(STREAMS):
        client.events.append(f"{name}/gone-{number:02}", Event("Gone"))
        client.events.delete(f"{name}/gone-{number:02}")
    client.events.append(f"{name}/jobs", [Event("Due")] * PARKED)
    client.groups.create(f"{name}/workers", stream=f"{name}/jobs")
    fetched = client.call(pb.group.FetchRequest(group=f"{name}/workers", consumer="a")).deliveries
    parked = [{"position": one.event.position, "delivery_id": one.delivery_id, "action": pb.group.ACTION_PARK} for one in fetched]
    client.call(pb.group.SettleRequest(group=f"{name}/workers", settlements=parked))
    for workers in (1, 2):
        client.configs.publish(f"{name}/settings", {"workers": workers})
    client.shards.define(f"{name}/shards", f"{name}/service", 16)
    client.sql(f"CREATE SOURCE `{name}/source` (n BIGINT) FROM STREAM '{name}/jobs'")


def keys(client, name):
    assert client.kv.delete(f"{name}/k/", prefix=True) == KEYS


def parked(client, name):
    assert client.groups.drop(f"{name}/workers", [event.position for event in client.groups.parked(f"{name}/workers")]) == PARKED


def deleted_streams(client, name):
    for number in range(STREAMS):
        client.events.erase(f"{name}/gone-{number:02}")


def group(client, name):
    client.groups.delete(f"{name}/workers")


def document(client, name):
    client.configs.delete(f"{name}/settings")


def shards(client, name):
    client.shards.delete(f"{name}/shards")


def source(client, name):
    client.sql(f"DROP SOURCE `{name}/source`")


def stream(client, name):
    client.events.delete(f"{name}/jobs")
    client.events.erase(f"{name}/jobs")
