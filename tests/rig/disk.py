"""An nbdkit plugin: a disk with a volatile write cache. src/disk.rs starts it, and sends commands to its control socket.

Each write goes to the file at once, so the file always shows what the machine would read. Until the next flush, the
write also stays in an undo log. A power cut undoes the log, and then repeats each write, some of its sectors, or none.
"""

import ctypes
import errno
import json
import os
import random
import socketserver
import threading
from collections import Counter, deque
from collections.abc import Iterator
from dataclasses import dataclass

import nbdkit

API_VERSION = 2
SECTOR = 512  # a real disk writes a sector completely or not at all
MIB = 1 << 20
CACHE_LIMIT = 1536 * MIB  # above it, the oldest writes become durable without a flush, as in a real drive
PUNCH_HOLE = 3  # FALLOC_FL_PUNCH_HOLE | FALLOC_FL_KEEP_SIZE
libc = ctypes.CDLL(None, use_errno=True)


@dataclass
class Write:
    at: int
    length: int
    data: bytes  # empty for a trim or a write of zeros
    durable: bool  # written with FUA
    before: list[tuple[int, bytes]]  # what it has overwritten, without the holes


@dataclass
class Trap:
    start: int
    end: int
    text: str
    bytes_left: int

    def count(self, write: Write) -> None:
        # Zeros do not count, because a wipe writes them everywhere.
        if self.start <= write.at < self.end and self.text.encode() in write.data and write.data.lstrip(b"\0"):
            self.bytes_left -= write.length


class Disk:
    def __init__(self, path: str) -> None:
        self.file = os.open(path, os.O_RDWR)
        self.lock = threading.Condition()
        self.log: deque[Write] = deque()
        self.unflushed = 0
        self.bytes_written = 0
        self.changes: Counter[int] = Counter()  # by MiB
        self.cuts = 0
        self.trap: Trap | None = None
        self.is_failing = False

    def write(self, client: int, at: int, length: int, data: bytes, flags: int) -> None:
        with self.lock:
            self.check_power(client)
            if self.is_failing:
                raise OSError(errno.EIO, "the test makes writes fail")
            write = Write(at, length, data, bool(flags & nbdkit.FLAG_FUA), list(self.extents(at, at + length)))
            self.put(at, length, data)
            self.log.append(write)
            self.unflushed += len(data)
            while self.unflushed > CACHE_LIMIT:
                self.unflushed -= len(self.log.popleft().data)
            self.bytes_written += len(data)
            self.changes.update(mebibytes(at, at + length))
            if self.trap:
                self.trap.count(write)
                # nbdkit passes on one request at a time, so all later ones wait, too.
                self.lock.wait_for(lambda: not self.is_trapped())

    def flush(self, client: int) -> None:
        with self.lock:
            self.check_power(client)
            self.log.clear()
            self.unflushed = 0

    def check_power(self, client: int) -> None:
        if client != self.cuts:
            raise OSError(errno.EIO, "the power was cut while this request was on its way")

    def put(self, at: int, length: int, data: bytes) -> None:
        if data:
            if os.pwrite(self.file, data, at) != length:
                raise OSError(errno.ENOSPC, "short write")
        elif libc.fallocate(self.file, PUNCH_HOLE, ctypes.c_int64(at), ctypes.c_int64(length)):
            raise OSError(ctypes.get_errno(), "cannot punch a hole")

    def extents(self, at: int, end: int) -> Iterator[tuple[int, bytes]]:
        try:
            while at < end and (at := os.lseek(self.file, at, os.SEEK_DATA)) < end:
                data = os.pread(self.file, min(end - at, MIB), at)
                yield at, data
                at += len(data)
        except OSError as error:
            if error.errno != errno.ENXIO:  # the rest of the file is a hole
                raise

    # The commands of the control socket. src/disk.rs describes them.

    def cut(self, seed: int) -> dict[str, int]:
        for write in reversed(self.log):
            self.put(write.at, write.length, b"")
            for at, data in write.before:
                self.put(at, len(data), data)
        dice = random.Random(seed)
        fates = {"kept": 0, "torn": 0, "lost": 0}
        for write in self.log:
            fate = "kept" if write.durable else dice.choice(list(fates))
            fates[fate] += not write.durable
            if fate == "kept":
                self.put(write.at, write.length, write.data)
            elif fate == "torn":
                # A large trim would take minutes sector by sector.
                piece = SECTOR if write.data else max(write.length // SECTOR // 64, 1) * SECTOR
                for at in range(0, write.length, piece):
                    if dice.getrandbits(1):
                        self.put(write.at + at, min(piece, write.length - at), write.data[at : at + piece])
        self.flush(self.cuts)
        self.cuts += 1
        self.trap = None
        self.lock.notify_all()
        return {"unflushed": sum(fates.values()), **fates}

    def set_trap(self, start: int, end: int, text: str, count: int) -> None:
        self.trap = Trap(start, end, text, count)

    def fail_writes(self, is_failing: bool) -> None:
        self.is_failing = is_failing

    def is_trapped(self) -> bool:
        return self.trap is not None and self.trap.bytes_left <= 0

    def counters(self) -> dict[str, int]:
        return {"changes": self.changes.total(), "bytes_written": self.bytes_written, "bytes_unflushed": self.unflushed}

    def changes_in(self, start: int, end: int) -> int:
        return sum(self.changes[place] for place in mebibytes(start, end))


def mebibytes(start: int, end: int) -> range:
    return range(start // MIB, (end + MIB - 1) // MIB)


class Control(socketserver.StreamRequestHandler):
    """Reads a JSON list with a method of the disk and its arguments, and answers with the result."""

    def handle(self) -> None:
        method, *arguments = json.loads(self.rfile.readline())
        with disk.lock:
            self.wfile.write(json.dumps(getattr(disk, method)(*arguments)).encode())


# nbdkit calls the rest: see nbdkit-python-plugin(3).

options: dict[str, str] = {}
disk: Disk


def config(key: str, value: str) -> None:
    options[key] = value


def get_ready() -> None:
    global disk
    disk = Disk(options["file"])
    server = socketserver.UnixStreamServer(options["control"], Control)
    threading.Thread(target=server.serve_forever, daemon=True).start()


def open(readonly: bool) -> int:
    """A client's handle is the number of power cuts before it has connected."""
    return disk.cuts


def get_size(client: int) -> int:
    return os.fstat(disk.file).st_size


def can_fua(client: int) -> int:
    return nbdkit.FUA_NATIVE


def pread(client: int, buffer: memoryview, at: int, flags: int) -> None:
    os.preadv(disk.file, [buffer], at)


def pwrite(client: int, buffer: memoryview, at: int, flags: int) -> None:
    disk.write(client, at, len(buffer), bytes(buffer), flags)


def zero(client: int, length: int, at: int, flags: int) -> None:
    disk.write(client, at, length, b"", flags)


trim = zero


def flush(client: int, flags: int) -> None:
    disk.flush(client)
