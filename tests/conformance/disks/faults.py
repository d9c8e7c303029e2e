"""The faults. Each is a context manager: it begins the fault on some nodes, checks that it took effect, and ends it.

`strangers` are the stopped nodes of another cluster. Only the faults in `NEED_STRANGERS` get any.
"""

import errno
import os
import shutil
import subprocess
from contextlib import contextmanager, suppress
from pathlib import Path

from device import Mode
from disk import run
from systems import stopped, wait_until

PROBE_BYTES = 64 << 10
SLOW_SYNC = "1600ms"


def error_of_a_write(node):
    """The errno with which another program fails to write a new file to the node's disk, or None."""
    try:
        with open(node.home / "probe", "wb") as probe:
            os.fsync(probe.fileno())  # This commits the journal, whose failure makes ext4 read-only.
            probe.write(bytes(PROBE_BYTES))
            probe.flush()
            os.fsync(probe.fileno())
    except OSError as error:
        return error.errno
    return None


def fill(node):
    # ext4 keeps the blocks that it has allocated before it runs out.
    with open(node.home / "filler", "ab") as filler, suppress(OSError):
        os.posix_fallocate(filler.fileno(), 0, shutil.disk_usage(node.home).total)
    return error_of_a_write(node) == errno.ENOSPC


@contextmanager
def full(nodes, strangers):
    """Another program takes all free space."""
    for node in nodes:
        assert wait_until(lambda: fill(node), 5), f"the disk of {node.name} is not full"
    yield
    for node in nodes:
        (node.home / "filler").unlink()


def delay_syncs(node):
    syncs = "fsync,fdatasync"
    command = ["strace", "-f", "-qq", "-p", str(node.process.pid), "-o", f"{node.name}.syncs"]
    return subprocess.Popen([*command, "-e", f"trace={syncs}", "-e", f"inject={syncs}:delay_enter={SLOW_SYNC}"])


def has_delayed_a_sync(node):
    trace = Path(f"{node.name}.syncs")
    return trace.exists() and "(DELAYED)" in trace.read_text()


@contextmanager
def slow(nodes, strangers):
    """Each sync takes longer. A delay in the device would differ with the number of flushes that ext4 needs for one."""
    tracers = {node: delay_syncs(node) for node in nodes}
    yield
    for node, tracer in tracers.items():
        assert has_delayed_a_sync(node), f"no sync of {node.name} was delayed"
        assert tracer.poll() is None, f"{node.name} has restarted, which has ended its delay"
        tracer.terminate()


@contextmanager
def hanging(nodes, strangers):
    """The device answers nothing."""
    for node in nodes:
        node.disk.set_mode(Mode.HANGING)
    yield
    for node in nodes:
        assert node.disk.has_hung(), f"the disk of {node.name} has not hung"
        node.disk.set_mode(Mode.WELL)


@contextmanager
def read_only(nodes, strangers):
    """The device fails all writes, so ext4 turns read-only. A new mount ends that, and loses unsynced data."""
    for node in nodes:
        node.disk.set_mode(Mode.FAILING_WRITES)
    for node in nodes:
        assert wait_until(lambda: error_of_a_write(node) == errno.EROFS, 10), f"{node.name} can still write"
    yield
    with stopped(nodes):
        for node in nodes:
            run("umount", node.home)
            node.disk.set_mode(Mode.WELL)
            node.disk.check()
            node.disk.mount(node.home)


@contextmanager
def absent(nodes, strangers):
    """The node starts before its disk is mounted. The late mount comes without a restart."""
    with stopped(nodes):
        for node in nodes:
            run("umount", node.home)
            assert not node.data.exists(), f"{node.name} still has its data"
    yield
    for node in nodes:
        node.disk.mount(node.home)


def detach_log(node):
    """Turns the folder of the log into an empty mount point, and returns the folder to mount there."""
    own_log = node.home / "log"
    node.log_folder.rename(own_log)
    node.log_folder.mkdir(mode=0o700)
    assert any(own_log.glob("*.wal")), f"{node.name} has its log elsewhere"
    return own_log


@contextmanager
def absent_log(nodes, strangers):
    """As `absent`, but only for the log, which is a mount of its own."""
    with stopped(nodes):
        logs = {node: detach_log(node) for node in nodes}
    yield
    for node in nodes:
        run("mount", "--bind", "--mkdir", logs[node], node.log_folder)


def donors(nodes, strangers):
    """Whose disk each node gets. Several nodes get each other's; one gets that of its namesake in another cluster."""
    if len(nodes) == 1:
        return {nodes[0]: strangers[nodes[0].id - 1]}
    return dict(zip(nodes, nodes[1:] + nodes[:1]))


@contextmanager
def swapped(nodes, strangers):
    """The node starts with the disk of another."""
    donor_of = donors(nodes, strangers)
    with stopped(nodes):
        for donor in donor_of.values():
            (donor.home / "owner").write_text(donor.name)
        for node in {*nodes, *donor_of.values()}:
            run("umount", node.home)
        for node, donor in donor_of.items():
            donor.disk.mount(node.home)
            assert (node.home / "owner").read_text() != node.name, f"{node.name} has its own disk"
    yield
    with stopped(nodes):
        for node in nodes:
            run("umount", node.home)
        for node in nodes:
            node.disk.mount(node.home)


@contextmanager
def swapped_log(nodes, strangers):
    """The node starts with its own state, and the log of another."""
    donor_of = donors(nodes, strangers)
    with stopped(nodes):
        logs = {node: detach_log(node) for node in {*nodes, *donor_of.values()}}
        for node, donor in donor_of.items():
            run("mount", "--bind", logs[donor], node.log_folder)
            assert node.log_folder.stat().st_dev != node.data.stat().st_dev, f"{node.name} has its own log"
    yield
    with stopped(nodes):
        for node in nodes:
            run("umount", node.log_folder)
            run("mount", "--bind", logs[node], node.log_folder)


FAULTS = {
    "full": full,
    "slow": slow,
    "hanging": hanging,
    "read-only": read_only,
    "absent": absent,
    "absent-log": absent_log,
    "swapped": swapped,
    "swapped-log": swapped_log,
}
NEED_STRANGERS = ("swapped", "swapped-log")
