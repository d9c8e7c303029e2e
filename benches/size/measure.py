"""Fills three nodes with incompressible events, measures their operations at that size, and deletes the events.

It prints the tables of docs/operations/scale.md, and its progress to standard error. It needs disk space of four times the size.
"""

import argparse
import base64
import contextlib
import os
import shutil
import signal
import sys
import time

from cluster import NODES, Cluster, usage

GB, MB = 10**9, 10**6
EVENT_BYTES = 2000
STREAMS = [f"size/{number}" for number in range(4)]
# In a round, each stream gets the same file. The nodes compress blocks of 64 KiB at most, so they gain nothing from that.
FILE_EVENTS = 31_250
ROUND_EVENTS = FILE_EVENTS * len(STREAMS)
ROUND_BYTES = ROUND_EVENTS * EVENT_BYTES
# The start and the end are this many rounds each.
EDGE_ROUNDS = 4
SINGLE_EVENTS, SINGLE_CLIENTS = 100_000, 64
# The space has returned when a node takes less than this. Its log and its reserves stay.
EMPTY_BYTES = 400 * MB


def row(*cells):
    print("|", " | ".join(cells), "|", flush=True)


@contextlib.contextmanager
def measured(cluster):
    """Yields a dictionary that afterwards has the time, and what the nodes have used meanwhile."""
    cluster.take_memory()
    result, before, began = {}, cluster.usage(), time.monotonic()
    yield result
    result["seconds"], after = time.monotonic() - began, cluster.usage()
    result.update({name: after[name] - before[name] for name in ["user", "processor", "written"]}, memory=cluster.take_memory())


def append_round(cluster):
    with measured(cluster) as result:
        for finish in [cluster.begin("events", "append", stream, "events.jsonl") for stream in STREAMS]:
            assert finish()["appended"] == FILE_EVENTS
        cluster.await_caught_up()
    return result


def append_singly(cluster, count):
    with measured(cluster) as result:
        report = cluster.quorate("bench", "append", "--clients", SINGLE_CLIENTS, "--count", count, "--duration", "1h")
    assert report["errors"] == 0, report
    return report["operationsPerSecond"], result["processor"] / count


def edge_column(rounds, single, disk_bytes):
    total = {name: sum(result[name] for result in rounds) for name in ["seconds", "processor", "user", "written"]}
    events = len(rounds) * ROUND_EVENTS
    anonymous, resident = (max(result["memory"][kind] for result in rounds) for kind in range(2))
    return {
        "A node's files": f"{disk_bytes / GB:.1f} GB",
        "Events in batches": f"{events / total['seconds']:,.0f}/s",
        "Processor time for each": f"{total['processor'] / events * 1e6:.0f} µs",
        "Of that, outside the kernel": f"{total['user'] / events * 1e6:.0f} µs",
        "Bytes that a node writes for each byte": f"{total['written'] / len(NODES) / events / EVENT_BYTES:.2f}",
        "Most memory: anonymous, resident": f"{anonymous / MB:.0f} MB, {resident / MB:.0f} MB",
        "Single events": f"{single[0]:,.0f}/s",
        "Processor time for each single event": f"{single[1] * 1e6:.0f} µs",
    }


def fill(cluster, count):
    with open(cluster.directory / "events.jsonl", "wb") as file:
        for _ in range(FILE_EVENTS):
            file.write(b'{"type":"Noise","data_base64":"%s"}\n' % base64.b64encode(os.urandom(EVENT_BYTES)))
    edge, rounds, columns = min(EDGE_ROUNDS, count // 2), [], []
    for number in range(1, count + 1):
        rounds.append(append_round(cluster))
        print(
            "{:5.2f} GB: {seconds:.1f} s, processor {processor:.1f} s, outside the kernel {user:.1f} s,".format(number * ROUND_BYTES / GB, **rounds[-1]),
            "written {:.0f} MB, anonymous {:.0f} MB, resident {:.0f} MB".format(*(size / MB for size in [rounds[-1]["written"], *rounds[-1]["memory"]])),
            file=sys.stderr,
        )
        if number in [edge, count]:
            disk_bytes = cluster.disk_bytes()
            columns.append(edge_column(rounds[-edge:], append_singly(cluster, SINGLE_EVENTS), disk_bytes))
    row("", f"The first {edge * ROUND_BYTES / GB:g} GB", f"The last {edge * ROUND_BYTES / GB:g} GB")
    print("|---|--:|--:|")
    for name in columns[0]:
        row(name, *(column[name] for column in columns))


def report(name, result, remark=""):
    anonymous, resident = result["memory"]
    row(name, f"{result['seconds']:.1f} s", f"{result['processor']:.1f} s", f"{anonymous / MB:.0f} MB, {resident / MB:.0f} MB", remark)


def start_last(cluster, until):
    """Starts the last node, and measures until it has caught up. Also returns the bytes that it has read."""
    with measured(cluster) as result:
        cluster.start(NODES[-1])
        until()
    return result, usage(cluster.nodes[NODES[-1]].pid)["read"]


def restart(cluster, _):
    for name, number in [("SIGTERM", signal.SIGTERM), ("`kill -9`", signal.SIGKILL)]:
        # The log then has entries that the durable state lacks.
        append_singly(cluster, 2000)
        cluster.stop(NODES[-1], number)
        for path in filter(os.path.isfile, cluster.data(NODES[-1]).rglob("*")):
            with open(path, "rb") as file:
                os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
        result, read = start_last(cluster, cluster.await_caught_up)
        report(f"Start after {name}", result, f"reads {read / MB:.0f} MB")


def replace(cluster, _):
    def has_taken_over():
        cluster.eventually("the successor is ready", lambda: cluster.readiness(NODES[-1]), pause=0.25)
        cluster.quorate("cluster", "members", "--until-stable")
        cluster.await_caught_up()

    cluster.stop(NODES[-1], signal.SIGKILL)
    shutil.rmtree(cluster.data(NODES[-1]))
    cluster.eventually("the others have a leader", lambda: any((cluster.readiness(node) or {}).get("leads") for node in NODES[:-1]))
    cluster.quorate("cluster", "replace", NODES[-1])
    report("Replace a member", start_last(cluster, has_taken_over)[0])


def backup(cluster, _):
    path = cluster.directory / "backup.qrb"
    with measured(cluster) as result:
        cluster.quorate("backup", "save", path)
    size = path.stat().st_size
    path.unlink()
    report("Save a backup, and read it back", result, f"{size / GB:.1f} GB")


def scrub(cluster, _):
    with measured(cluster) as result:
        equal = cluster.quorate("cluster", "scrub")["equalNodeIds"]
    assert len(equal) == len(NODES), equal
    report("Scrub", result)


def delete(cluster, options):
    def has_ended():
        sizes.append(cluster.disk_bytes())
        if len(sizes) % 10 == 0:
            print(f"{time.monotonic() - began:.0f} s after the deletion: {sizes[-1] / GB:.2f} GB", file=sys.stderr)
        return sizes[-1] < EMPTY_BYTES or time.monotonic() - began > options.delete_seconds

    sizes, began = [], time.monotonic()
    with measured(cluster) as result:
        for stream in STREAMS:
            cluster.quorate("events", "delete", stream, "--all")
        cluster.eventually("the space has returned", has_ended, pause=1)
    name = "Delete the events, until the space has returned" if sizes[-1] < EMPTY_BYTES else "Delete the events; **the space has not returned**"
    report(name, result, f"{sizes[-1] / GB:.1f} GB stay")


def main():
    steps = {step.__name__: step for step in [restart, replace, backup, scrub, delete]}
    parser = argparse.ArgumentParser(prog="benches/size/run", description=__doc__)
    parser.add_argument("--size-gb", type=float, help="the events' data on each node (default: a sixth of the free space, at most 15)")
    parser.add_argument("--directory", default="/var/tmp", help="where the nodes store their data (default: %(default)s)")
    parser.add_argument("--keep-free-gb", type=float, default=2, help="the run ends if less space is free (default: %(default)s)")
    parser.add_argument("--delete-seconds", type=float, default=600, help="how long to wait for the space (default: %(default)s)")
    parser.add_argument("--skip", nargs="+", choices=steps, default=[], help="steps to leave out")
    options = parser.parse_args()
    free, free_min = shutil.disk_usage(options.directory).free, options.keep_free_gb * GB
    count = int((options.size_gb * GB if options.size_gb else min(15 * GB, free / 6)) // ROUND_BYTES)
    if count < 2:
        parser.error(f"the size must be at least {2 * ROUND_BYTES / GB} GB")
    # The nodes and the backup each have the events with their index, and a node also has its log.
    needed = (len(NODES) + 1) * (count * ROUND_BYTES * 1.2 + EMPTY_BYTES) + free_min
    if needed > free:
        parser.error(f"the run needs {needed / GB:.0f} GB of free space, and has {free / GB:.0f} GB; lower --size-gb")
    with Cluster(options.directory, free_min) as cluster:
        for node in NODES:
            cluster.start(node, "--id", node, "--bootstrap")
        cluster.await_caught_up()
        fill(cluster, count)
        print()
        row(f"With {count * ROUND_BYTES / GB:g} GB in {count * ROUND_EVENTS:,} events", "Time", "Processor time", "Most memory: anonymous, resident", "")
        print("|---|--:|--:|--:|---|")
        for name, step in steps.items():
            if name not in options.skip:
                step(cluster, options)


if __name__ == "__main__":
    try:
        main()
    except KeyboardInterrupt:
        sys.exit(130)
