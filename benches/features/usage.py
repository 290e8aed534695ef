"""Measures the cost of usage and quotas: the time of `?usage`, the memory of the index, and the speed of puts.

    benches/run usage target/release/revgate [--against OLDER_BUILD] [usage] [memory] [quotas]

The servers take turns in each round. Ratios compare values of the same round.
"""

import argparse
import contextlib
import itertools
import json
import os
import select
import shutil
import socket
import statistics
import tempfile
import time
import urllib.request
from collections.abc import Iterator
from http.client import HTTPConnection
from pathlib import Path

from kit.launcher import HOST, WAIT_SECONDS_MAX, Member

from features.follow import READ_BYTES, REQUESTS_AT_A_TIME, Grpc, Table, cpu_seconds, field, peak_memory

FOLDERS = 100
PUTS_PER_TXN = 125
USAGE_REQUESTS = 50
QUOTAS = 1000
LIMITS = {"keys": 10**9, "bytes": 10**12, "writes_per_second": 10**6, "bytes_per_second": 10**9}
CONNECTIONS = 64
PUT = b"PUT /kv/tenants/%04d/%08d HTTP/1.1\r\nHost: localhost\r\nContent-Length: 256\r\n\r\n" + b"v" * 256
WARM_UP_SECONDS = 0.5
WITHOUT, WITH = "no quota", f"{QUOTAS:,} quotas"


def call(member: Member, method: str, path: str, body: object = None) -> bytes:
    request = urllib.request.Request(member.url + path, json.dumps(body).encode() if body else None, method=method)
    with urllib.request.urlopen(request, timeout=WAIT_SECONDS_MAX) as response:
        return bytes(response.read())


def fill(member: Member, keys: int, versions: int = 1) -> None:
    """Writes keys of 32 bytes to a fixed number of folders."""
    client = Grpc(member.port)
    with client.socket:
        for _, first in itertools.product(range(versions), range(0, keys, PUTS_PER_TXN)):
            numbers = range(first, min(first + PUTS_PER_TXN, keys))
            names = (b"store/%03d/%022d" % (number * FOLDERS // keys, number) for number in numbers)
            client.start("KV/Txn", [b"".join(field(2, field(2, field(1, name) + b"\x12\x01v")) for name in names)])
            client.wait(REQUESTS_AT_A_TIME - 1)
        client.wait()


def usage_ms(member: Member, keys: int) -> float:
    """Returns the median time of a request for the usage of all folders."""
    times = []
    with contextlib.closing(HTTPConnection(HOST, member.port, timeout=WAIT_SECONDS_MAX)) as connection:
        for _ in range(USAGE_REQUESTS):
            began = time.perf_counter()
            connection.request("GET", "/kv/store/?usage")
            body = connection.getresponse().read()
            times.append((time.perf_counter() - began) * 1e3)
    usage = json.loads(body)
    assert usage.get("keys") == keys and len(usage["children"]) == FOLDERS, body[:300]
    return statistics.median(times)


def put(member: Member, numbers: Iterator[int], seconds: float) -> tuple[float, float, float]:
    """Keeps a put in flight on each connection, to one prefix after the other.

    Returns puts per second, the server's CPU time per put in µs, and the client's share of a core.
    """
    with contextlib.ExitStack() as stack:
        poller = stack.enter_context(select.epoll())
        opened = [stack.enter_context(socket.create_connection((HOST, member.port))) for _ in range(CONNECTIONS)]
        connections = {connection.fileno(): connection for connection in opened}
        received, puts = dict.fromkeys(connections, b""), 0

        def send(descriptor: int) -> None:
            number = next(numbers)
            connections[descriptor].sendall(PUT % (number % QUOTAS, number))
            received[descriptor] = b""

        began, server_cpu, client_cpu = time.monotonic(), cpu_seconds(member), time.process_time()
        for descriptor in connections:
            poller.register(descriptor, select.EPOLLIN)
            send(descriptor)
        while received:
            ready = poller.poll(WAIT_SECONDS_MAX)
            assert ready, "the server does not respond"
            is_over = time.monotonic() > began + seconds
            for descriptor, _ in ready:
                data = connections[descriptor].recv(READ_BYTES)
                assert data, "the server closed the connection"
                response = received[descriptor] = received[descriptor] + data
                if response.endswith((b"}", b"}\n")):
                    assert response.startswith(b"HTTP/1.1 20"), response
                    puts += 1
                    if is_over:
                        del received[descriptor]
                    else:
                        send(descriptor)
        elapsed, server_cpu = time.monotonic() - began, cpu_seconds(member) - server_cpu
        return puts / elapsed, server_cpu / puts * 1e6, (time.process_time() - client_cpu) / elapsed


def set_quotas(member: Member) -> None:
    for number in range(QUOTAS):
        call(member, "PUT", f"/quota/tenants/{number:04}/", LIMITS)


class Bench:
    def __init__(self, options: argparse.Namespace, work: Path) -> None:
        self.options, self.work = options, work

    @contextlib.contextmanager
    def running(self, binary: str) -> Iterator[Member]:
        data_dir = Path(tempfile.mkdtemp(dir=self.work))
        with contextlib.closing(Member([binary, "serve"], data_dir, has_peers=False)) as member:
            yield member.start().wait_ready(member.is_ready)
        shutil.rmtree(data_dir)

    def usage(self) -> None:
        table = Table("median ms")
        with self.running(self.options.revgate) as small, self.running(self.options.revgate) as large:
            stores = [(small, self.options.keys // 10), (large, self.options.keys)]
            for member, keys in stores:
                fill(member, keys)
            for _ in range(self.options.rounds):
                for member, keys in stores:
                    table.add(f"{FOLDERS} folders", f"{keys:,} keys", usage_ms(member, keys))
                stores.reverse()
        table.print()

    def memory(self) -> None:
        """Measures after a restart, because the buffers of the writes would hide the index."""

        def restarted_bytes(member: Member) -> float:
            member.stop()
            member.start().wait_ready(member.is_ready)
            return peak_memory(member, member.is_ready) * (1 << 20)

        table, revisions = Table("anonymous bytes per revision"), self.options.keys
        builds = {"older build": self.options.against, "revgate": self.options.revgate}
        for keys, (name, binary) in itertools.product((revisions, revisions // 10), builds.items()):
            if binary:
                with self.running(binary) as member:
                    empty = restarted_bytes(member)
                    fill(member, keys, revisions // keys)
                    size = (restarted_bytes(member) - empty) / revisions
                    table.add(f"{revisions:,} revisions of {keys:,} keys", name, size)
        table.print()

    def quotas(self) -> None:
        """Uses new servers in each round, so that a lucky layout of one process or file does not decide the ratio."""
        speed, cpu = Table("puts/s", "client's share of a core"), Table("server's CPU µs/put")
        order = [WITHOUT, WITH]
        for _ in range(self.options.rounds):
            with self.running(self.options.revgate) as first, self.running(self.options.revgate) as second:
                members = {WITHOUT: first, WITH: second}
                set_quotas(members[WITH])
                new_numbers = {name: itertools.count() for name in order}
                for name in order:
                    put(members[name], new_numbers[name], WARM_UP_SECONDS)
                for case, name in itertools.product(("updates", "new keys"), order):
                    numbers = itertools.cycle(range(QUOTAS)) if case == "updates" else new_numbers[name]
                    rate, server_cpu, client_share = put(members[name], numbers, self.options.seconds)
                    speed.add(case, name, rate, client_share)
                    cpu.add(case, name, server_cpu)
                quotas = json.loads(call(members[WITH], "GET", "/quota"))["quotas"]
                assert len(quotas) == QUOTAS and all(quota["used"]["keys"] for quota in quotas), "a quota has no key"
            order.reverse()
        speed.print()
        cpu.print()


def main() -> None:
    steps = {"usage": Bench.usage, "memory": Bench.memory, "quotas": Bench.quotas}
    parser = argparse.ArgumentParser(
        "benches/run usage", description=__doc__, formatter_class=argparse.RawTextHelpFormatter
    )
    parser.add_argument("revgate", help="a release build")
    parser.add_argument("steps", nargs="*", help="default: all")
    parser.add_argument("--against", help="an older release build, for `memory`")
    parser.add_argument("--rounds", type=int, default=10)
    parser.add_argument("--seconds", type=float, default=1.5, help="length of each measurement of puts")
    parser.add_argument("--keys", type=int, default=1_000_000, help="size of the larger store in `usage` and `memory`")
    options = parser.parse_intermixed_args()
    if unknown := set(options.steps) - set(steps):
        parser.error(f"unknown steps: {', '.join(unknown)}")
    with tempfile.TemporaryDirectory() as work:
        for step in options.steps or steps:
            print(f"{step}, starting at a load average of {os.getloadavg()[0]:.1f}\n", flush=True)
            steps[step](Bench(options, Path(work)))


if __name__ == "__main__":
    main()
