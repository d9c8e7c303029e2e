"""A small ext4 on a loop device, whose blocks device.py serves from memory.

Nothing here needs cleaning up. The devices end with the cell's PID namespace, which also releases each process that
waits for one. The mounts end with its mount namespace, and the loop devices with the mounts.
"""

import os
import subprocess
import sys

import device
from device import Mode

# Quorate's default reserve takes a quarter of it.
DISK_BYTES = 1 << 30


def run(*command, **options):
    subprocess.run([str(part) for part in command], check=True, **options)


class Disk:
    """Create all disks before you mount one."""

    def __init__(self, folder):
        self.folder = folder
        self.blocks = folder / "blocks"
        folder.mkdir()
        self.blocks.touch()
        self.set_mode(Mode.WELL)
        with open(folder / "image", "wb") as image:
            image.truncate(DISK_BYTES)
        # No blocks are reserved for root, because the nodes run as root.
        run("mkfs.ext4", "-q", "-m", "0", "-e", "remount-ro", "-E", "lazy_journal_init=1", folder / "image")
        self.start_device()

    def start_device(self):
        with open("/dev/fuse", "r+b", buffering=0) as fuse:
            # The root of this mount is a regular file.
            options = "fd=0,rootmode=100000,user_id=0,group_id=0"
            run("mount", "--internal-only", "-t", "fuse", "-o", options, "disk", self.blocks, stdin=fuse)
            # The last process of a mount namespace unmounts its ext4, and waits for the device. So the device must
            # not be that process, and gets a namespace without any such mount.
            subprocess.Popen(["unshare", "--mount", sys.executable, "-B", device.__file__, self.folder], stdin=fuse)

    def set_mode(self, mode):
        (self.folder / "mode.new").write_text(mode.value)
        os.replace(self.folder / "mode.new", self.folder / "mode")

    def has_hung(self):
        return (self.folder / "hung").exists()

    def mount(self, path):
        run("mount", "-t", "ext4", "-o", "loop,noinit_itable", self.blocks, path)

    def check(self):
        """Checks the unmounted file system, as a boot does."""
        status = subprocess.run(["e2fsck", "-p", self.blocks]).returncode
        assert status in (0, 1), f"e2fsck ended with status {status}"
