"""Members of revgate or etcd on volumes, and a load of puts for them."""

import contextlib
import random
import select
import socket
import struct
import tempfile
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import NamedTuple, Self

from disks.volume import Volume
from kit.client import Client, revision_of
from kit.launcher import HOST, WAIT_SECONDS_MAX, Member, form_cluster

NOISE = random.Random(1).randbytes(1 << 20)
TEXT = NOISE.hex().encode()
DATA, HEADERS, RESET, SETTINGS, PING, WINDOW_UPDATE = 0, 1, 3, 4, 6, 8


class Server(Member, Client):
    """A member whose log messages stay outside its volume."""

    def __init__(self, command: Sequence[str], volume: Volume, name: str = "m0") -> None:
        super().__init__(command, Path(tempfile.mkdtemp(dir=volume.root)) / name)
        Client.__init__(self, self.port, seconds=600)
        self.use(volume)

    def use(self, volume: Volume, folder: str = "data") -> Self:
        self.volume, self.data_dir = volume, volume.path / folder
        return self

    def wait(self) -> Self:
        return self.wait_ready(self.is_ready)

    def compact_all(self) -> None:
        self.compact(revision_of(self.call("maintenance/status")))


@contextlib.contextmanager
def servers(commands: Sequence[Sequence[str]], new_volume: Callable[[], Volume]) -> Iterator[list[Server]]:
    """Yields the members of one cluster, each on its own volume. Does not start them."""
    with contextlib.ExitStack() as stack:
        members = []
        for number, command in enumerate(commands):
            member = Server(command, stack.enter_context(new_volume()), f"m{number}")
            members.append(stack.enter_context(contextlib.closing(member)))
        form_cluster(members)
        yield members


def start(members: Sequence[Server]) -> None:
    for member in [member.start() for member in members]:
        member.wait()


def value_of(number: int, size: int) -> bytes:
    """Returns a value that compresses to a half if its size is odd, and otherwise not at all."""
    at = number * 997 % 900_000
    return b"%012d" % number + (TEXT if size % 2 else NOISE)[at : at + size - 12]


def field(number: int, data: bytes) -> bytes:
    length = bytes([len(data)] if len(data) < 128 else [len(data) & 127 | 128, len(data) >> 7])
    return bytes([number << 3 | 2]) + length + data


def frame(kind: int, flags: int, stream: int, data: bytes = b"") -> bytes:
    return struct.pack(">IBI", len(data) << 8 | kind, flags, stream) + data


class Put(NamedTuple):
    """An acknowledged put. `mark` is the result of the load's function of that name, at the acknowledgement."""

    number: int
    sent_at: float
    seconds: float
    mark: tuple[int, ...]


class Load(threading.Thread):
    """Puts of up to 16,000 bytes over gRPC, from `clients` that wait for each response, or at random times with the
    mean `rate`, whatever the responses do."""

    def __init__(
        self,
        member: Member,
        size: int,
        clients: int = 1_500,
        rate: float = 0,
        total: int = 1 << 29,
        key: Callable[[int], str] = "k/{:09}".format,
        mark: Callable[[], tuple[int, ...]] = tuple,
    ) -> None:
        super().__init__(daemon=True)
        self.size, self.clients, self.rate, self.total, self.key, self.mark = size, clients, rate, total, key, mark
        self.done: list[Put] = []
        self.waiting: dict[int, float] = {}
        self.sent, self.window = 0, 65_535
        self.socket = socket.create_connection((HOST, member.port))
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.start()

    def finish(self, seconds: float | None = None) -> Self:
        self.join(seconds)
        self.total = 0
        self.join(WAIT_SECONDS_MAX)
        return self

    def p99_ms(self, begin: float = 0, end: float = float("inf")) -> float:
        times = sorted(put.seconds for put in self.done if begin <= put.sent_at <= end)
        return 1_000 * times[len(times) * 99 // 100]

    def run(self) -> None:
        # Tests kill the member under a load.
        with contextlib.suppress(OSError), self.socket:
            self._exchange()

    def _may_send(self) -> bool:
        return self.sent < self.total and len(self.waiting) < self.clients and self.window > self.size + 200

    def _exchange(self) -> None:
        names = {":method": "POST", ":scheme": "http", ":path": "/etcdserverpb.KV/Put", ":authority": HOST}
        names |= {"content-type": "application/grpc", "te": "trailers"}
        headers = "".join(f"\0{chr(len(name))}{name}{chr(len(text))}{text}" for name, text in names.items()).encode()
        out = [b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n", frame(SETTINGS, 0, 0), frame(WINDOW_UPDATE, 0, 0, b"\x40\0\0\0")]
        due, received, chance = time.monotonic(), b"", random.Random(1)
        while self.waiting or self.sent < self.total:
            while self._may_send() and due <= time.monotonic():
                body = field(1, self.key(self.sent).encode()) + field(2, value_of(self.sent, self.size))
                stream, message = 2 * self.sent + 1, struct.pack(">BI", 0, len(body)) + body
                out += frame(HEADERS, 4, stream, headers), frame(DATA, 1, stream, message)
                self.waiting[stream] = due if self.rate else time.monotonic()
                self.window, self.sent = self.window - len(message), self.sent + 1
                due += chance.expovariate(self.rate) if self.rate else 0
            if out:
                self.socket.sendall(b"".join(out))
                out.clear()
            if select.select([self.socket], [], [], max(due - time.monotonic(), 0) if self._may_send() else 1)[0]:
                if not (data := self.socket.recv(1 << 18)):
                    return
                received = self._read(received + data, out)

    def _read(self, received: bytes, out: list[bytes]) -> bytes:
        """Handles the complete frames, and returns the rest."""
        at = 0
        while len(received) >= at + 9 and len(received) >= (end := at + 9 + int.from_bytes(received[at : at + 3])):
            word, flags, stream = struct.unpack_from(">IBI", received, at)
            kind, data, at = word & 255, received[at + 9 : end], end
            # An error has no message.
            if kind == DATA and data and (sent_at := self.waiting.pop(stream, None)):
                self.done.append(Put(stream // 2, sent_at, time.monotonic() - sent_at, self.mark()))
            elif kind == RESET or (kind == HEADERS and flags & 1):
                self.waiting.pop(stream, None)
            elif kind in (SETTINGS, PING) and not flags & 1:
                out.append(frame(kind, 1, 0, data if kind == PING else b""))
            elif kind == WINDOW_UPDATE and stream == 0:
                self.window += int.from_bytes(data)
        return received[at:]
