"""The hardware of one disk: a FUSE server for a single file, which backs a loop device.

A fault at this level is the same for each program, whichever system calls it makes. The server answers one request at
a time. Usage: device.py FOLDER, with an open /dev/fuse as its input. The folder has these files:

    image   the blocks
    mode    a `Mode`, which the test may replace at any time
    hung    appears when a request hangs

The structures are those of <linux/fuse.h>.
"""

import errno
import os
import stat
import struct
import sys
import time
from enum import Enum
from pathlib import Path

GETATTR, OPEN, READ, WRITE, FSYNC, INIT, INTERRUPT = 3, 14, 15, 16, 20, 26, 36
IN_HEADER = struct.Struct("=IIQ24x")  # length, opcode, request id
OUT_HEADER = struct.Struct("=IiQ")  # length, negated errno, request id
INIT_OUT = struct.Struct("=II4xI4xI40x")  # major and minor version, flags, largest write
ATTR_OUT = struct.Struct("=Q8xQQ44xII20x")  # seconds of validity, inode, size, mode, links
OPEN_OUT = struct.Struct("=8xI4x")  # flags
TRANSFER_IN = struct.Struct("=8xQI20x")  # offset, size
WRITE_OUT = struct.Struct("=I4x")  # size
FUSE_BIG_WRITES = 1 << 5
FOPEN_DIRECT_IO = 1
WRITE_BYTES_MAX = 128 << 10
ATTRIBUTES_VALID_SECONDS = 3600


class Mode(Enum):
    WELL = "well"
    HANGING = "hanging"
    FAILING_WRITES = "failing writes"


class Device:
    def __init__(self, folder):
        self.folder = folder
        self.image = os.open(folder / "image", os.O_RDWR)

    def mode(self):
        return Mode((self.folder / "mode").read_text())

    def apply_mode(self, opcode):
        mode = self.mode()
        if mode is Mode.HANGING:
            (self.folder / "hung").touch()
            while self.mode() is Mode.HANGING:
                time.sleep(0.1)
        elif mode is Mode.FAILING_WRITES and opcode != READ:
            raise OSError(errno.EIO, "the device fails")

    def answer(self, opcode, body):
        if opcode in (READ, WRITE, FSYNC):
            self.apply_mode(opcode)
        if opcode == READ:
            offset, size = TRANSFER_IN.unpack_from(body)
            return os.pread(self.image, size, offset)
        if opcode == WRITE:
            offset, _ = TRANSFER_IN.unpack_from(body)
            return WRITE_OUT.pack(os.pwrite(self.image, body[TRANSFER_IN.size :], offset))
        if opcode == FSYNC:
            return b""
        if opcode == INIT:
            return INIT_OUT.pack(7, 26, FUSE_BIG_WRITES, WRITE_BYTES_MAX)
        if opcode == GETATTR:
            return ATTR_OUT.pack(ATTRIBUTES_VALID_SECONDS, 1, os.fstat(self.image).st_size, stat.S_IFREG | 0o600, 1)
        if opcode == OPEN:
            return OPEN_OUT.pack(FOPEN_DIRECT_IO)
        raise OSError(errno.ENOSYS, "a loop device does not need this request")

    def serve(self, fuse):
        while True:
            request = os.read(fuse, 2 * WRITE_BYTES_MAX)
            _, opcode, request_id = IN_HEADER.unpack_from(request)
            if opcode == INTERRUPT:
                continue  # It needs no answer.
            try:
                body = self.answer(opcode, request[IN_HEADER.size :])
                os.write(fuse, OUT_HEADER.pack(OUT_HEADER.size + len(body), 0, request_id) + body)
            except OSError as error:
                os.write(fuse, OUT_HEADER.pack(OUT_HEADER.size, -error.errno, request_id))


if __name__ == "__main__":
    Device(Path(sys.argv[1])).serve(sys.stdin.fileno())
