"""Compares a member that follows etcd with etcd itself and with `etcd grpc-proxy`. Prints medians and spreads.

    benches/run follow "$(.ci/fetch-etcd)" target/release/revgate [fan-out] [cpu] [latency] [memory] [delete]

The servers take turns in each round. Ratios compare values of the same round. `memory` needs 12 GB of disk space.
"""

import argparse
import base64
import contextlib
import functools
import itertools
import os
import random
import re
import resource
import select
import shutil
import socket
import statistics
import struct
import sys
import tempfile
import threading
import time
import urllib.request
from collections import defaultdict
from collections.abc import Callable, Iterator
from pathlib import Path

from kit.launcher import HOST, WAIT_SECONDS_MAX, Member, Process

ETCD, PROXY, FOLLOWER, ALONE = "etcd", "grpc-proxy", "revgate, following", "revgate, alone"
QUOTA = f"--quota-backend-bytes={8 << 30}"
FAN_OUT_WATCHERS = 1000
PUTS_AT_A_TIME = (1, 16)
WARM_UP_SECONDS = 0.3
CPU_CONNECTIONS, CPU_WATCHES_EACH = 1000, 10
# Every server must keep up with these rates, in puts per second. A put to the one key has 10,000 watchers.
ONE_KEY_RATE, KEY_EACH_RATE = 4, 200
# Each event contains the marker once. The clients count markers, because parsing would make them the limit.
MARKER = b"~marker~"
VALUE = MARKER.ljust(192, b"v")
JSON_MARKER = b'"mod_revision"'
STORE_VALUE_BYTES = 4000
# A transaction of this size fits into the initial window of an HTTP/2 stream.
PUTS_PER_TXN = 15
REQUESTS_AT_A_TIME = 32
PAGE_KEYS = 500
DELETED_KEYS, DELETED_NAME_BYTES = (20_000, 200_000), 60
COPY_SECONDS_MAX = 600
PROXY_SILENCE_SECONDS = 3
MEMORY_POLL_SECONDS = 0.01
READ_BYTES = 1 << 16

DATA, HEADERS, RST_STREAM, SETTINGS, PING, GOAWAY, WINDOW_UPDATE = 0, 1, 3, 4, 6, 7, 8
END_STREAM, ACK, END_HEADERS = 1, 1, 4
INITIAL_WINDOW_SIZE = 4
FRAME_HEAD = struct.Struct("!IBI")
FRAME_BYTES_MAX = 1 << 14
DEFAULT_WINDOW, LARGE_WINDOW = (1 << 16) - 1, 1 << 30


def field(number: int, content: bytes) -> bytes:
    """Encodes a field of protobuf that has a length."""
    head, length = bytearray([number << 3 | 2]), len(content)
    while length > 0x7F:
        head.append(length & 0x7F | 0x80)
        length >>= 7
    return bytes(head) + bytes([length]) + content


def frame(kind: int, flags: int, stream: int, payload: bytes = b"") -> bytes:
    return FRAME_HEAD.pack(len(payload) << 8 | kind, flags, stream) + payload


@functools.cache
def call_headers(method: str) -> bytes:
    """Encodes the headers of a gRPC call as literals of HPACK."""
    headers = {":method": "POST", ":scheme": "http", ":path": f"/etcdserverpb.{method}", ":authority": HOST}
    headers |= {"content-type": "application/grpc", "te": "trailers"}
    return "".join(f"\0{chr(len(name))}{name}{chr(len(value))}{value}" for name, value in headers.items()).encode()


class Connection:
    """A client that counts the events that it receives."""

    def __init__(self, port: int, marker: bytes) -> None:
        self.socket = socket.create_connection((HOST, port))
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.marker, self.tail, self.events = marker, b"", 0

    def receive(self) -> bytes:
        data = self.socket.recv(READ_BYTES)
        assert data, "the server closed the connection"
        return data

    def count(self, data: bytes) -> int:
        data = self.tail + data
        self.tail = data[1 - len(self.marker) :]
        events = data.count(self.marker)
        self.events += events
        return events

    def read(self) -> int:
        """Waits for data, and returns the number of new events."""
        return self.count(self.receive())

    def watch(self, keys: list[bytes]) -> None:
        """Creates a watch for each key, and waits for the confirmations."""
        raise NotImplementedError


class WebSocket(Connection):
    def __init__(self, port: int) -> None:
        super().__init__(port, JSON_MARKER)
        head = f"GET /v3/watch HTTP/1.1\r\nHost: {HOST}\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n"
        self.socket.sendall(f"{head}Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: {'A' * 22}==\r\n\r\n".encode())
        assert self.receive_until(b"\r\n\r\n").startswith(b"HTTP/1.1 101")

    def receive_until(self, wanted: bytes) -> bytes:
        data = b""
        while wanted not in data:
            data += self.receive()
        return data

    def watch(self, keys: list[bytes]) -> None:
        for key in keys:
            message = b'{"create_request":{"key":"%s"}}' % base64.b64encode(key)
            # A text frame with a mask of zeros.
            self.socket.sendall(bytes([0x81, 0x80 | len(message), 0, 0, 0, 0]) + message)
            self.receive_until(b'"created"')


class Grpc(Connection):
    """The part of HTTP/2 that these calls need. A call has failed if it ends without a message."""

    def __init__(self, port: int) -> None:
        super().__init__(port, MARKER)
        self.buffer, self.next_stream, self.window, self.unacknowledged = b"", 1, DEFAULT_WINDOW, 0
        # The open calls, each with the number of bytes that it has received.
        self.calls: dict[int, int] = {}
        self.confirmations = b""
        self.is_confirming = False
        settings = frame(SETTINGS, 0, 0, struct.pack("!HI", INITIAL_WINDOW_SIZE, LARGE_WINDOW))
        window = frame(WINDOW_UPDATE, 0, 0, LARGE_WINDOW.to_bytes(4))
        self.socket.sendall(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + settings + window)

    def start(self, method: str, messages: list[bytes], is_unary: bool = True) -> None:
        body = b"".join(struct.pack("!BI", 0, len(message)) + message for message in messages)
        stream, self.next_stream = self.next_stream, self.next_stream + 2
        self.calls[stream] = 0
        head = frame(HEADERS, END_HEADERS, stream, call_headers(method))
        while body:
            while self.window == 0:
                self.read()
            size = min(len(body), self.window, FRAME_BYTES_MAX)
            self.window -= size
            flags = END_STREAM if is_unary and size == len(body) else 0
            self.socket.sendall(head + frame(DATA, flags, stream, body[:size]))
            head, body = b"", body[size:]

    def put(self, key: bytes) -> None:
        self.start("KV/Put", [field(1, key) + field(2, VALUE)])

    def wait(self, open_calls: int = 0) -> None:
        while len(self.calls) > open_calls:
            self.read()

    def watch(self, keys: list[bytes]) -> None:
        self.start("Watch/Watch", [field(1, field(1, key)) for key in keys], is_unary=False)
        self.is_confirming, missing = True, len(keys)
        while missing:
            self.read()
            while len(self.confirmations) >= (size := 5 + int.from_bytes(self.confirmations[1:5])):
                self.confirmations, missing = self.confirmations[size:], missing - 1
        self.is_confirming = False

    def read(self) -> int:
        data, start, events = self.buffer + self.receive(), 0, 0
        while len(data) - start >= FRAME_HEAD.size:
            word, flags, stream = FRAME_HEAD.unpack_from(data, start)
            if (end := start + FRAME_HEAD.size + (word >> 8)) > len(data):
                break
            kind, payload, start = word & 0xFF, data[start + FRAME_HEAD.size : end], end
            if kind == DATA:
                self.calls[stream] += len(payload)
                self.unacknowledged += len(payload)
                events += self.count(payload)
                if self.is_confirming:
                    self.confirmations += payload
            else:
                self.control(kind, flags, stream, payload)
        self.buffer = data[start:]
        if self.unacknowledged > LARGE_WINDOW // 2:
            self.socket.sendall(frame(WINDOW_UPDATE, 0, 0, self.unacknowledged.to_bytes(4)))
            self.unacknowledged = 0
        return events

    def control(self, kind: int, flags: int, stream: int, payload: bytes) -> None:
        if kind == HEADERS and flags & END_STREAM:
            received = self.calls.pop(stream)
            assert received, f"a call failed: {payload!r}"
        elif kind in (SETTINGS, PING) and not flags & ACK:
            self.socket.sendall(frame(kind, ACK, 0, payload if kind == PING else b""))
        elif kind == WINDOW_UPDATE and stream == 0:
            self.window += int.from_bytes(payload)
        else:
            assert kind != GOAWAY and not (kind == RST_STREAM and stream in self.calls), f"frame {kind}: {payload!r}"


class Watchers:
    """Connections with watches, and a connection that writes to etcd."""

    def __init__(self, client: Callable[[int], Connection], keys: list[list[bytes]], etcd: Member, front: Member):
        self.server, self.writer, self.connections = front.name, Grpc(etcd.port), [client(front.port) for _ in keys]
        for connection, watched in zip(self.connections, keys, strict=True):
            connection.watch(watched)
        self.readers = {each.socket.fileno(): each.read for each in (self.writer, *self.connections)}
        self.poller, self.events = select.epoll(), 0
        for descriptor in self.readers:
            self.poller.register(descriptor, select.EPOLLIN)

    def poll(self, seconds: float) -> bool:
        ready = self.poller.poll(seconds)
        self.events += sum([self.readers[descriptor]() for descriptor, _ in ready])
        return bool(ready)

    def wait_for(self, events: int) -> None:
        while self.events < events:
            if not self.poll(PROXY_SILENCE_SECONDS if self.server == PROXY else WAIT_SECONDS_MAX):
                self.mismatch(events)

    def mismatch(self, expected: int) -> None:
        """Fails, except with grpc-proxy, which can lose a few events."""
        text = f"{self.server} delivered {self.events} of {expected} events"
        assert self.server == PROXY, text
        print(text, file=sys.stderr)
        self.events = expected

    def wait_for_all(self, events: int) -> None:
        self.wait_for(events)
        if self.events != events:
            self.mismatch(events)

    def close(self) -> None:
        self.poller.close()
        for connection in (self.writer, *self.connections):
            connection.socket.close()


class Proxy(Member):
    def arguments(self) -> list[str]:
        return [*self.command, f"--data-dir={self.data_dir}", f"--listen-addr={HOST}:{self.port}"]

    def is_ready(self) -> bool:
        with urllib.request.urlopen(f"{self.url}/health", timeout=WAIT_SECONDS_MAX):
            return True


def cpu_seconds(process: Process) -> float:
    """Reads the CPU clock of a process, as `clock_getcpuclockid` names it. The ticks in /proc are too coarse."""
    assert process.child
    return time.clock_gettime(~process.child.pid << 3 | 2)


def peak_memory(process: Process, action: Callable[[], object]) -> float:
    """Returns the highest sample of the anonymous memory during an action, in MiB."""
    assert process.child
    status, done, samples = Path(f"/proc/{process.child.pid}/status"), threading.Event(), []

    def sample() -> None:
        is_last = False
        while not is_last:
            is_last = done.wait(MEMORY_POLL_SECONDS)
            samples.extend(re.findall(r"RssAnon:\s+(\d+)", status.read_text()))

    sampler = threading.Thread(target=sample)
    sampler.start()
    try:
        action()
    finally:
        done.set()
        sampler.join()
    return max(map(int, samples)) / 1024


def store_key(number: int) -> bytes:
    return b"store/%026d" % number


def fill(member: Member, keys: int) -> None:
    client, rng = Grpc(member.port), random.Random(0)
    with client.socket:
        for first in range(0, keys, PUTS_PER_TXN):
            numbers = range(first, min(first + PUTS_PER_TXN, keys))
            values = {store_key(number): MARKER + rng.randbytes(STORE_VALUE_BYTES - len(MARKER)) for number in numbers}
            puts = (field(2, field(1, key) + field(2, value)) for key, value in values.items())
            client.start("KV/Txn", [b"".join(field(2, put) for put in puts)])
            client.wait(REQUESTS_AT_A_TIME - 1)
        client.wait()


def serve(member: Member, keys: int) -> None:
    """Reads all keys in pages, with a put after each."""
    client = Grpc(member.port)
    with client.socket:
        for first in range(0, keys, PAGE_KEYS):
            client.start("KV/Range", [field(1, store_key(first)) + field(2, store_key(first + PAGE_KEYS))])
            client.put(b"key")
            client.wait()
    assert client.events == keys, f"read {client.events} of {keys} keys"


def spread(values: list[float]) -> str:
    def text(value: float) -> str:
        return f"{value:,.0f}" if value >= 100 else f"{value:.3g}"

    median = text(statistics.median(values))
    return f"{median} ({text(min(values))} to {text(max(values))})" if len(values) > 1 else median


class Table:
    """The values of each round. The first server of a case is the baseline of its ratios."""

    def __init__(self, *columns: str) -> None:
        self.columns = columns
        self.cases: dict[str, dict[str, list[tuple[float, ...]]]] = defaultdict(lambda: defaultdict(list))

    def add(self, case: str, server: str, *values: float) -> None:
        self.cases[case][server].append(values)

    def print(self) -> None:
        rows = [["case", "server", self.columns[0], "ratio", *self.columns[1:]], ["---"] * (len(self.columns) + 3)]
        for case, servers in self.cases.items():
            baseline = next(iter(servers.values()))
            for server, rounds in servers.items():
                first, *others = (spread(list(column)) for column in zip(*rounds, strict=True))
                ratios = [values[0] / base[0] for values, base in zip(rounds, baseline, strict=True)]
                rows.append([case, server, first, "1" if rounds is baseline else spread(ratios), *others])
        print("".join(f"| {' | '.join(row)} |\n" for row in rows), flush=True)


class Bench:
    def __init__(self, options: argparse.Namespace, work: Path) -> None:
        self.options, self.work = options, work

    def turns(self, *servers: str) -> Iterator[str]:
        for number in range(self.options.rounds):
            yield from (servers[(turn + number) % len(servers)] for turn in range(len(servers)))

    @contextlib.contextmanager
    def running(self, command: list[str], name: str, kind: type[Member] = Member) -> Iterator[Member]:
        with contextlib.closing(kind(command, self.work / name, has_peers=name == ETCD)) as member:
            yield member.start()
        shutil.rmtree(member.data_dir, ignore_errors=True)

    def following(self, etcd: Member) -> contextlib.AbstractContextManager[Member]:
        return self.running([self.options.revgate, "serve", QUOTA, f"--follow={etcd.url}"], "follower")

    @contextlib.contextmanager
    def servers(self, server: str) -> Iterator[tuple[Member, Member]]:
        """Starts a new etcd. Returns it and the server for the clients."""
        with contextlib.ExitStack() as stack:
            etcd = front = stack.enter_context(self.running([self.options.etcd, QUOTA], ETCD))
            etcd.wait_ready(etcd.is_ready)
            if server == PROXY:
                command = [self.options.etcd, "grpc-proxy", "start", f"--endpoints={etcd.url}"]
                front = stack.enter_context(self.running(command, PROXY, Proxy))
            elif server == FOLLOWER:
                front = stack.enter_context(self.following(etcd))
            yield etcd, front.wait_ready(front.is_ready)

    def deliver(self, watchers: Watchers, at_a_time: int, seconds: float) -> tuple[float, float]:
        """Keeps puts on their way to all watchers. Returns deliveries per second, and the client's share of a core."""
        began, cpu, before = time.monotonic(), time.process_time(), watchers.events
        expected = before
        while time.monotonic() < began + seconds:
            watchers.writer.put(b"key")
            expected += FAN_OUT_WATCHERS
            watchers.wait_for(expected - (at_a_time - 1) * FAN_OUT_WATCHERS)
        watchers.wait_for_all(expected)
        elapsed = time.monotonic() - began
        return (expected - before) / elapsed, (time.process_time() - cpu) / elapsed

    def delete_once(self, etcd: Member, front: Member, keys: int) -> tuple[float, float]:
        """Returns the time until a watcher of etcd or the copy has a large delete, and etcd's CPU time for it."""
        writer, reader, folder = Grpc(etcd.port), Grpc(front.port), field(1, b"gone/") + field(2, b"gone0")
        with writer.socket, reader.socket:
            for first in range(0, keys, 100):
                names = ((b"gone/%d" % n + MARKER).ljust(DELETED_NAME_BYTES, b"x") for n in range(first, first + 100))
                writer.start("KV/Txn", [b"".join(field(2, field(2, field(1, name))) for name in names)])
                writer.wait(REQUESTS_AT_A_TIME - 1)
            writer.wait()
            if front is etcd:
                reader.start("Watch/Watch", [field(1, folder)], is_unary=False)
                while not all(reader.calls.values()):
                    reader.read()
            else:
                reader.start("KV/Range", [field(1, b"key")])
                reader.wait()
            began, cpu = time.monotonic(), cpu_seconds(etcd)
            writer.start("KV/DeleteRange", [folder])
            if front is etcd:
                while reader.events < keys:
                    reader.read()
            else:
                writer.wait()
                reader.start("KV/Range", [folder])
                reader.wait()
                assert reader.events == 0, "the copy still has the keys"
            return time.monotonic() - began, cpu_seconds(etcd) - cpu

    def delete(self) -> None:
        table = Table("seconds")
        for keys in DELETED_KEYS:
            for server in self.turns(ETCD, FOLLOWER):
                with self.servers(server) as (etcd, front):
                    for name, value in zip(("time", "etcd's CPU"), self.delete_once(etcd, front, keys), strict=True):
                        table.add(f"{keys:,} keys, {name}", server, value)
        table.print()

    def fan_out(self) -> None:
        table = Table("deliveries/s", "client's share of a core")
        # grpc-proxy has no gateway.
        protocols = (("WebSocket", WebSocket, (ETCD, FOLLOWER)), ("gRPC", Grpc, (ETCD, PROXY, FOLLOWER)))
        for protocol, client, servers in protocols:
            for server in self.turns(*servers):
                with self.servers(server) as (etcd, front):
                    with contextlib.closing(Watchers(client, [[b"key"]] * FAN_OUT_WATCHERS, etcd, front)) as watchers:
                        self.deliver(watchers, 1, WARM_UP_SECONDS)
                        for puts in PUTS_AT_A_TIME:
                            values = self.deliver(watchers, puts, self.options.seconds)
                            table.add(f"{protocol}, {puts} at a time", server, *values)
        table.print()

    def put_at_rate(self, watchers: Watchers, keys: list[bytes], rate: int, watchers_per_key: int) -> None:
        began, expected = time.monotonic(), watchers.events + len(keys) * watchers_per_key
        for number, key in enumerate(keys, 1):
            watchers.writer.wait(REQUESTS_AT_A_TIME - 1)
            watchers.writer.put(key)
            while (seconds := began + number / rate - time.monotonic()) > 0:
                watchers.poll(seconds)
        watchers.wait_for_all(expected)

    def cpu(self) -> None:
        table = Table("etcd's CPU ms/put", "etcd's CPU ms to open the watches", "both servers' CPU ms/put")
        count = CPU_CONNECTIONS * CPU_WATCHES_EACH
        each = [b"key-%d" % number for number in range(count)]
        for case, keys, rate in (("one key", [b"key"] * count, ONE_KEY_RATE), ("a key each", each, KEY_EACH_RATE)):
            shares = [keys[first::CPU_CONNECTIONS] for first in range(CPU_CONNECTIONS)]
            written = keys[: round(rate * self.options.seconds)]
            for server in self.turns(ETCD, PROXY, FOLLOWER):
                with self.servers(server) as (etcd, front):
                    idle = cpu_seconds(etcd)
                    with contextlib.closing(Watchers(Grpc, shares, etcd, front)) as watchers:
                        opening = (cpu_seconds(etcd) - idle) * 1e3
                        self.put_at_rate(watchers, keys[:1], rate, keys.count(keys[0]))
                        before = {process: cpu_seconds(process) for process in (etcd, front)}
                        self.put_at_rate(watchers, written, rate, keys.count(keys[0]))
                        used = {process: (cpu_seconds(process) - start) * 1e3 for process, start in before.items()}
                table.add(case, server, used[etcd] / len(written), opening, sum(used.values()) / len(written))
        table.print()

    def latency(self) -> None:
        table = Table("median ms", "p99 ms")
        for server in self.turns(ETCD, PROXY, FOLLOWER):
            with self.servers(server) as (_, front):
                client, times = Grpc(front.port), [time.monotonic()]
                with client.socket:
                    while times[-1] < times[0] + self.options.seconds:
                        client.put(b"key")
                        client.wait()
                        times.append(time.monotonic())
            percentiles = statistics.quantiles([(end - start) * 1e3 for start, end in itertools.pairwise(times)], n=100)
            table.add("one put at a time", server, percentiles[49], percentiles[98])
        table.print()

    def memory(self) -> None:
        """Compares a member that copies the keys from etcd with one that receives them from a client."""
        table, keys = Table("peak anonymous MiB", "s"), round(self.options.gigabytes * 1e9 / STORE_VALUE_BYTES)

        def measure(server: str, member: Member, load: Callable[[], object]) -> None:
            for case, action in (("loading", load), ("serving", lambda: serve(member, keys))):
                began = time.monotonic()
                table.add(case, server, peak_memory(member, action), time.monotonic() - began)

        with self.running([self.options.etcd, QUOTA, "--unsafe-no-fsync"], ETCD) as etcd:
            fill(etcd.wait_ready(etcd.is_ready), keys)
            for _ in range(self.options.memory_rounds):
                with self.running([self.options.revgate, "serve", QUOTA], "alone") as alone:
                    measure(ALONE, alone.wait_ready(alone.is_ready), functools.partial(fill, alone, keys))
                with self.following(etcd) as copy:
                    measure(FOLLOWER, copy, functools.partial(copy.wait_ready, copy.is_ready, COPY_SECONDS_MAX))
        table.print()


def main() -> None:
    steps = {"fan-out": Bench.fan_out, "cpu": Bench.cpu, "latency": Bench.latency, "memory": Bench.memory}
    steps["delete"] = Bench.delete
    parser = argparse.ArgumentParser(
        "benches/run follow", description=__doc__, formatter_class=argparse.RawTextHelpFormatter
    )
    parser.add_argument("etcd")
    parser.add_argument("revgate", help="a release build")
    parser.add_argument("steps", nargs="*", help="default: all")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--memory-rounds", type=int, default=2)
    parser.add_argument("--seconds", type=float, default=2, help="length of each measurement")
    parser.add_argument("--gigabytes", type=float, default=2, help="size of the values in `memory`")
    options = parser.parse_args()
    if unknown := set(options.steps) - set(steps):
        parser.error(f"unknown steps: {', '.join(unknown)}")
    _, files_max = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, files_max))
    with tempfile.TemporaryDirectory() as work:
        for step in options.steps or steps:
            print(f"{step}, starting at a load average of {os.getloadavg()[0]:.1f}\n", flush=True)
            steps[step](Bench(options, Path(work)))


if __name__ == "__main__":
    main()
