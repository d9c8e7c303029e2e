"""Measures what a disaster loses, how long a promotion takes, and what archiving costs the nodes."""

import argparse
import os
import pathlib
import random
import shutil
import statistics
import sys
import threading
import time

from processes import ARCHIVE, FAILURES, QUORATE, Etcd, Site

NODES = ["node1", "node2", "node3"]
STATE_VALUE_BYTES = 1024


def disaster(site, options):
    """Destroys the nodes and the archiver under load. Returns that time, and when each write of a probe was acknowledged."""
    acknowledged = []

    def probe():
        etcd = Etcd(site.etcd)
        try:
            while True:
                etcd.call("put", key=b"probe", value=str(len(acknowledged)).encode())
                acknowledged.append(time.monotonic())
                time.sleep(0.005)
        except FAILURES:
            pass

    load = site.start("load", QUORATE, *site.client, "bench", "put", "--clients", str(options.clients), "--duration", "1h")
    prober = threading.Thread(target=probe, daemon=True)
    prober.start()
    # The random part keeps the end independent of the archiver's rhythm.
    time.sleep(options.seconds + random.uniform(0, 2))
    assert prober.is_alive() and load.poll() is None and site.archiver.poll() is None, "a program has ended early"
    destroyed = time.monotonic()
    site.kill(*site.nodes, site.archiver, load)
    prober.join()
    for name in NODES:
        shutil.rmtree(site.directory / name)
    return destroyed, acknowledged


def seconds_lost(site, destroyed, acknowledged):
    """From the acknowledgement of the probe's first lost write to the disaster."""
    lost = acknowledged[int(Etcd(site.etcd).get(b"probe")) + 1 :]
    return max(destroyed - lost[0], 0) if lost else 0


def loss(options):
    losses = []
    for _ in range(options.runs):
        with Site() as site:
            site.start_bucket()
            site.start_nodes(NODES)
            site.start_archiver()
            history = disaster(site, options)
            site.run(ARCHIVE, "restore", "last.qrb", *site.source)
            site.start_nodes(["restored"], "--restore", "last.qrb")
            losses.append(seconds_lost(site, *history))
            print(f"lost {losses[-1]:.2f} s", file=sys.stderr)
    return "Acknowledged writes lost", "at most 2 s", f"median {statistics.median(losses):.2f} s, worst {max(losses):.2f} s of {options.runs} runs"


def promotion(options):
    keys = options.state_mib * 2**20 // STATE_VALUE_BYTES
    with Site() as site:
        site.start_bucket()
        site.start_nodes(NODES)
        site.quorate("bench", "put", "--clients", 64, "--duration", "2h", "--count", keys, "--keys", keys, "--value-size", STATE_VALUE_BYTES)
        index = site.start_archiver()
        standby = site.start("follow", ARCHIVE, "follow", "--data-dir", "standby", "--report-every", "1s", "-o", "jsonl", *site.source)
        site.eventually("the standby has caught up", lambda: site.standby_index() >= index)
        history = disaster(site, options)

        times = [time.monotonic()]
        site.stop(standby)
        times.append(time.monotonic())
        site.run(ARCHIVE, "promote", "--data-dir", "standby", *site.source)
        times.append(time.monotonic())
        site.start_nodes(["standby"])
        lost = seconds_lost(site, *history)
        times.append(time.monotonic())

        assert Etcd(site.etcd).count() >= keys, "the promoted standby lacks keys"
        mib = sum(file.stat().st_size for file in (site.directory / "standby" / "state").rglob("*")) / 2**20
    steps = ", ".join(f"{step} {end - start:.1f} s" for step, start, end in zip(["stop", "promote", "start"], times, times[1:]))
    return f"Promotion of {keys:,} keys, {mib:,.0f} MiB on disk", "at most 10 s", f"{times[-1] - times[0]:.1f} s ({steps}); lost {lost:.2f} s"


def processor_seconds(processes):
    # The fields after the name begin with the third; see proc(5).
    stats = [pathlib.Path(f"/proc/{process.pid}/stat").read_text().rsplit(")")[-1].split() for process in processes]
    return sum(int(fields[11]) + int(fields[12]) for fields in stats) / os.sysconf("SC_CLK_TCK")


def microseconds_for_a_put(options, archives):
    with Site() as site:
        site.start_bucket()
        site.start_nodes(NODES)
        if archives:
            site.start_archiver()
        groups = [site.nodes, [site.archiver] if archives else []]
        # The first run warms up.
        for count in [options.puts // 10, options.puts]:
            before, began = [processor_seconds(group) for group in groups], time.monotonic()
            site.quorate("bench", "put", "--clients", options.clients, "--duration", "2h", "--count", count)
            rate = count / (time.monotonic() - began)
            if archives:
                site.await_archived()
        nodes, archiver = ((processor_seconds(group) - start) / options.puts * 1e6 for group, start in zip(groups, before))
    print(f"{'with' if archives else 'without'}: {rate:,.0f} puts/s; µs for each: nodes {nodes:.1f}, archiver {archiver:.1f}", file=sys.stderr)
    return nodes


def cost(options):
    orders = [[False, True], [True, False]]
    pairs = [{archives: microseconds_for_a_put(options, archives) for archives in orders[pair % 2]} for pair in range(options.runs)]
    added = [100 * (pair[True] / pair[False] - 1) for pair in pairs]
    without = statistics.median(pair[False] for pair in pairs)
    spread = f"{min(added):+.1f} to {max(added):+.1f} % in {options.runs} pairs"
    return "The nodes' processor time for a put", "less than +5 %", f"{statistics.median(added):+.1f} % of {without:.0f} µs ({spread})"


def main():
    parts = {part.__name__: part for part in [loss, promotion, cost]}
    parser = argparse.ArgumentParser(prog="benches/archive/run", description=__doc__, formatter_class=argparse.ArgumentDefaultsHelpFormatter)
    parser.add_argument("--only", choices=parts, help="run one part")
    parser.add_argument("--state-mib", type=int, default=1024, help="values in the standby's state")
    parser.add_argument("--runs", type=int, default=6, help="disasters for the loss, and pairs for the cost")
    parser.add_argument("--seconds", type=float, default=10, help="of load before a disaster")
    parser.add_argument("--puts", type=int, default=200_000, help="in each half of a pair")
    parser.add_argument("--clients", type=int, default=64, help="of the load")
    options = parser.parse_args()
    rows = [part(options) for name, part in parts.items() if options.only in (None, name)]
    for row in [("", "Aim", "Measured"), ("---",) * 3, *rows]:
        print("|", " | ".join(row), "|")


main()
