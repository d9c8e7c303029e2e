"""Each setting of a topic with values around its bounds, and topics and records at each limit."""

import random

from server import NOW, TOPIC, digest, fetch, new_topic, produce, records_of
from wire import CODECS, batch

BOOLEAN, INT, LONG, DOUBLE = 1, 3, 5, 6
SET, DELETE, APPEND, SUBTRACT = range(4)
NUMBERS = [str(number) for number in (-3, -2, -1, 0, 1, 2, 10, 2**20, 2**31 - 1, 2**31, 2**63 - 1)] + [" 7 ", "1.5"]
VALUES = {
    BOOLEAN: ["true", "false", "TRUE"],
    INT: NUMBERS,
    LONG: NUMBERS,
    DOUBLE: ["-0.1", "0", "0.01", "1", "1.1"],
    "cleanup.policy": ["compact", "compact,delete", "delete, compact", "delete,delete"],
    "compression.type": [*CODECS, "uncompressed", "ZSTD"],
    "message.timestamp.type": ["LogAppendTime"],
    "leader.replication.throttled.replicas": ["*", "0:1,1:1"],
    "follower.replication.throttled.replicas": ["*", "0:1,1:1"],
}
COMBINATIONS = [
    {"cleanup.policy": "compact,delete", "retention.bytes": "1000000", "retention.ms": "1000"},
    {"cleanup.policy": "compact", "min.compaction.lag.ms": "2000", "max.compaction.lag.ms": "1000"},
    {"cleanup.policy": "compact", "max.compaction.lag.ms": "1000"},
    {"retention.ms": "1000", "local.retention.ms": "2000"},
    {"retention.ms": None},
    {"message.format.version": "2.8"},
    {"unknown": "1"},
]
MAX_MESSAGE_BYTES = 1_048_588
MIB = 1 << 20


def settings(server, kafka):
    """`kafka` names the settings, so that those of a later release are included."""
    server.create("plain")
    defaults = kafka.settings(["plain"])["plain"]
    server.note("default", list(server.settings(["plain"])["plain"].values()))
    server.call("CreateTopics", timeoutMs=60_000, Topics=[new_topic(name) for name in defaults])
    values = {name: VALUES.get(name, VALUES.get(entry["ConfigType"], [])) + ["", "wrong"] for name, entry in defaults.items()}
    values = {name: dict.fromkeys([*own, defaults[name]["Value"]]) for name, own in values.items()}

    def alter(operation, changes, verb):
        """Changes each setting in the topic of its name."""
        resources = [
            {"ResourceType": TOPIC, "ResourceName": name, "Configs": [{"Name": name, "Value": value, "ConfigOperation": operation}]}
            for name, value in changes.items()
        ]
        responses = server.call("IncrementalAlterConfigs", Resources=resources)["Responses"]
        after = server.settings(changes)
        for response in responses:
            name, error = response["ResourceName"], response["ErrorCode"]
            entry = after[name].get(name, {})
            outcome = f"is {entry['Value']}" if entry.get("ConfigSource") == 1 else "is the default"
            server.note(f"{verb} {name}={changes[name]}", f"error {error}" if error else outcome)

    for turn in range(max(map(len, values.values()))):
        changes = {name: list(own)[turn] for name, own in values.items() if turn < len(own)}
        topics = [new_topic(f"dry-{name}", 1, {name: value}) for name, value in changes.items()]
        for created in server.call("CreateTopics", Topics=topics, timeoutMs=60_000, validateOnly=True)["Topics"]:
            server.note(f"create {created['Name'][4:]}={changes[created['Name'][4:]]}", f"error {created['ErrorCode']}")
        alter(SET, changes, "set")
    for verb in "delete", "delete again":
        alter(DELETE, dict.fromkeys([*defaults]), verb)
    alter(APPEND, {"cleanup.policy": "compact", "retention.ms": "1"}, "append")
    alter(SUBTRACT, {"cleanup.policy": "delete", "retention.ms": "1"}, "subtract")
    resource = {"ResourceType": TOPIC, "ResourceName": "plain", "Configs": [{"Name": "unknown", "Value": None, "ConfigOperation": DELETE}]}
    server.probe("delete unknown", "IncrementalAlterConfigs", Resources=[resource])
    for number, own in enumerate(COMBINATIONS):
        [created] = server.call("CreateTopics", timeoutMs=60_000, Topics=[new_topic(f"several-{number}", 1, own)])["Topics"]
        server.note("create " + " ".join(f"{name}={value}" for name, value in own.items()), f"error {created['ErrorCode']}")


def topics(server):
    assigned = {"NumPartitions": -1, "Assignments": [{"PartitionIndex": index, "BrokerIds": [1]} for index in range(2)]}
    cases = {f"name {name[:9]!r} of {len(name)}": {"Name": name} for name in ("n" * 249, "n" * 250, "", ".", "..", "a:0", "a/b", "ü", "__own", "dry_a")}
    cases |= {f"{count} partitions": {"NumPartitions": count} for count in (-2, -1, 0, 256, 257, 1000, 1024, 1025, 10_000, 10_001)}
    cases |= {f"{count} replicas": {"ReplicationFactor": count} for count in (-2, 0, 1, 3)}
    cases |= {"assigned": assigned, "assigned and counted": assigned | {"NumPartitions": 2}}
    cases["assigned to a stranger"] = assigned | {"Assignments": [{"BrokerIds": [9]}]}
    server.create("dry.a")
    for case, fields in cases.items():
        [created] = server.call("CreateTopics", Topics=[new_topic("dry") | fields], timeoutMs=60_000, validateOnly=True)["Topics"]
        server.note(f"topic with {case}", f"error {created['ErrorCode']}" if created["ErrorCode"] else f"{created['NumPartitions']} partitions")
    server.probe("twice", "CreateTopics", Topics=[new_topic("twice")] * 2, timeoutMs=60_000)


def noise(size):
    return random.Random(size).randbytes(size)


def filling(size):
    """One record whose batch has exactly this size."""
    return [(None, noise(2 * size - 100 - len(batch([(None, bytes(size - 100), [])], NOW))), [])]


def batches():
    """Yields a name, the topic's settings, the records, their codec and their time."""
    one = [(b"key", b"value", [])]
    for size in 20_000, 1_000_000:
        yield f"key of {size}", {}, [*one, (noise(size), b"", [])], "none", NOW
        yield f"header of {size}", {}, [(b"", b"", [(b"trace", noise(size))])], "none", NOW
        yield f"header name of {size}", {}, [(b"", b"", [(b"n" * size, b"")])], "none", NOW
    for count in 300, 2**17 + 1:
        yield f"{count} headers", {}, [(b"", b"", [(b"h", b"")] * count)], "none", NOW
    yield "1 MiB of empty headers", {}, [(b"", b"", [(b"", b"")] * 524_250)], "none", NOW
    yield "524288 headers in zstd", {}, [(b"", b"", [(b"", b"")] * 2**19)], "zstd", NOW
    yield "empty header name", {}, [(b"", b"", [(b"", b"")])], "none", NOW
    for value in b"Ordered", b"Record", b"", None, b"\xff", b"t" * 1000:
        yield f"quorate-type {value and value[:9]}", {}, [(b"", b"", [(b"quorate-type", value)])], "none", NOW
    for count in 2**14, 2**14 + 2:
        yield f"{count} types", {}, [(None, None, [(b"quorate-type", b"T%d" % n)]) for n in range(count)], "none", NOW
    for limit in 1000, MAX_MESSAGE_BYTES, 3_000_000, 10_000_000:
        for size in limit, limit + 1:
            yield f"batch of {size}", {} if limit == MAX_MESSAGE_BYTES else {"max.message.bytes": str(limit)}, filling(size), "none", NOW
    for compression in CODECS:
        yield f"value of 1500000 in {compression}", {}, [(None, bytes(1_500_000), [])], compression, NOW
        yield f"topic with {compression}", {"compression.type": compression.replace("none", "uncompressed")}, one * 100, "gzip", NOW
    yield "6000 rows of 900 in gzip", {}, [(b"%d" % n, b"row" * 300, []) for n in range(6000)], "gzip", NOW
    for side, margin in ("below", -100), ("above", 100):
        yield f"a record just {side} 3 MiB", {}, [(bytes(MIB), bytes(MIB + margin), [(b"h", bytes(MIB))])], "zstd", NOW
        yield f"a batch just {side} 10 MiB", {}, [(None, bytes(2 * MIB + margin), [])] * 5, "zstd", NOW
    yield "110000 records", {}, [(None, None, [])] * 110_000, "none", NOW
    for count in 2**17, 2**17 + 1:
        yield f"{count} records in zstd", {}, [(None, None, [])] * count, "zstd", NOW
    yield "above max.decompressed.message.bytes", {"max.decompressed.message.bytes": "1000"}, [(None, bytes(2000), [])], "gzip", NOW
    yield "no key with compaction", {"cleanup.policy": "compact"}, [(None, b"", [])], "none", NOW
    hour = 3_600_000
    for case, time in {"-1": -1, "-2": -2, "0": 0, "in half an hour": NOW + hour // 2, "in two hours": NOW + 2 * hour}.items():
        yield f"time {case}", {}, one, "none", time
    yield "time allowed in two hours", {"message.timestamp.after.max.ms": str(3 * hour)}, one, "none", NOW + 2 * hour
    yield "time too early", {"message.timestamp.before.max.ms": str(hour)}, one, "none", NOW - 2 * hour
    yield "time of the append", {"message.timestamp.type": "LogAppendTime"}, one * 2, "none", NOW + 2 * hour


def records(*servers):
    for number, (case, own, sent, compression, time) in enumerate(batches()):
        data = batch(sent, time, compression)
        for server in servers:
            topic = server.create(f"batch-{number}", 1, own | {"retention.ms": "-1"})
            response = server.call("Produce", **produce(topic, data))
            result = response["Responses"][0]["PartitionResponses"][0] if response else {"ErrorCode": "closed"}
            found = []
            while not result["ErrorCode"] and len(found) < len(sent):
                [partition] = server.call("Fetch", **fetch(topic, len(found)))["Responses"][0]["Partitions"]
                more = [record for record in records_of(partition["Records"]) if record[0] >= len(found)]
                assert more, f"{case}: {partition}"
                found += more
            stamps = {"appended" if kind and stamp == result["LogAppendTimeMs"] else "kept" if stamp == time else "other" for _, stamp, kind, *_ in found}
            is_intact = [(key, value, [(name.encode(), data) for name, data in headers]) for *_, key, value, headers in found] == sent
            server.note(f"records: {case}", f"error {result['ErrorCode']}" if result["ErrorCode"] else f"intact {is_intact}, time {digest(sorted(stamps))}")


def producers(server):
    topic, one = server.create("producers"), [(b"key", b"value", [])]
    good = batch(one, NOW)
    for case, data in {"damaged": good[:-1] + b"\1", "cut": good[:-1], "empty": batch([], NOW), "two batches": good * 2}.items():
        server.probe(case, "Produce", **produce(server.create(case.replace(" ", "-")), data))
    for acks in 1, 2:
        server.probe(f"acks {acks}", "Produce", **produce(topic, good, acks=acks))
    id = server.call("InitProducerId", TransactionalId=None)["ProducerId"]
    steps = [(0, n) for n in range(7)] + [(0, 6), (0, 2), (0, 1), (0, 9), (1, 1), (1, 0), (0, 7)]
    for step, (epoch, sequence) in enumerate(steps):
        server.probe(f"step {step} epoch {epoch} sequence {sequence}", "Produce", **produce(topic, batch(one, NOW, producer=(id, epoch, sequence))))
