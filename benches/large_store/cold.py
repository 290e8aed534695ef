"""The step `cold` of `benches/run large_store`: reads over gRPC while most of the data file is only on the disk."""

import argparse
import contextlib
import itertools
import mmap
import multiprocessing
import os
import random
import re
import select
import statistics
import time
from collections.abc import Iterator
from concurrent.futures import Executor, ProcessPoolExecutor
from pathlib import Path

from features.follow import PAGE_KEYS, STORE_VALUE_BYTES, Grpc, Table, cpu_seconds, field, spread, store_key
from features.usage import CONNECTIONS
from kit.launcher import WAIT_SECONDS_MAX, Member

from large_store.cache import CACHED_SHARE, Evictor, cached_share, evict, memory_cgroup
from large_store.members import NO_QUOTA, data_file, fill, p99, repeating, require_space, start, status

HOT_KEYS = range(8)
# Several connections, so that the gets of cached keys reach different worker threads.
PROBE_CONNECTIONS = 8
PROBE_PAUSE_SECONDS = 0.001
TRIM_SECONDS, SAMPLE_SECONDS = 0.05, 0.5
WARM_UP_SECONDS_MAX = 60
RANDOM_READ_BYTES, LARGE_READ_BYTES = 4096, 4 << 20


@contextlib.contextmanager
def connected(port: int, count: int) -> Iterator[list[Grpc]]:
    with contextlib.ExitStack() as stack:
        clients = [Grpc(port) for _ in range(count)]
        for client in clients:
            stack.enter_context(client.socket)
        yield clients


def start_get(client: Grpc, keys: range) -> None:
    client.start("KV/Range", [field(1, store_key(random.choice(keys)))])


def random_gets(port: int, keys: range, seconds: float) -> tuple[int, float]:
    """Keeps a get in flight on each connection. Returns the number of gets, and their time in seconds."""
    with connected(port, CONNECTIONS) as clients, select.epoll() as poller:
        busy, gets, began = {client.socket.fileno(): client for client in clients}, 0, time.monotonic()
        for descriptor, client in busy.items():
            poller.register(descriptor, select.EPOLLIN)
            start_get(client, keys)
        while busy:
            ready = poller.poll(WAIT_SECONDS_MAX)
            assert ready, "the server does not respond"
            is_over = time.monotonic() > began + seconds
            for descriptor, _ in ready:
                client = busy[descriptor]
                client.read()
                if client.calls:
                    continue
                gets += 1
                if is_over:
                    poller.unregister(descriptor)
                    del busy[descriptor]
                else:
                    start_get(client, keys)
        assert sum(client.events for client in clients) == gets, "a get returned no value"
        return gets, time.monotonic() - began


def cached_p99_ms(port: int, seconds: float) -> float:
    with connected(port, PROBE_CONNECTIONS) as clients:
        for client in clients:
            client.start("KV/Range", [field(1, store_key(HOT_KEYS.start)) + field(2, store_key(HOT_KEYS.stop))])
            client.wait()
        times, turns, deadline = [], itertools.cycle(clients), time.monotonic() + seconds
        while (began := time.monotonic()) < deadline:
            client = next(turns)
            start_get(client, HOT_KEYS)
            client.wait()
            times.append((time.monotonic() - began) * 1e3)
            time.sleep(PROBE_PAUSE_SECONDS)
    return p99(times)


def list_keys(port: int, keys: range, seconds_max: float) -> tuple[int, float]:
    """Reads pages until the keys or the time run out. Returns the number of keys, and their time in seconds."""
    with connected(port, 1) as [client]:
        began = time.monotonic()
        for first in keys[::PAGE_KEYS]:
            end = min(first + PAGE_KEYS, keys.stop)
            client.start("KV/Range", [field(1, store_key(first)) + field(2, store_key(end))])
            client.wait()
            assert client.events == end - keys.start, "a page lacks keys"
            if time.monotonic() > began + seconds_max:
                break
        return client.events, time.monotonic() - began


def direct_reads(path: Path, offsets: range, begin: float, seconds: float) -> int:
    descriptor, reads = os.open(path, os.O_RDONLY | os.O_DIRECT), 0
    # O_DIRECT needs an aligned buffer.
    with os.fdopen(descriptor, "rb"), mmap.mmap(-1, offsets.step) as buffer:
        time.sleep(max(0, begin - time.monotonic()))
        while time.monotonic() < begin + seconds:
            os.preadv(descriptor, [buffer], random.choice(offsets))
            reads += 1
    return reads


def disk_rate(path: Path, offsets: range, readers: int, seconds: float) -> float:
    """Returns random reads per second. All readers begin together, after one second for starting their processes."""
    with ProcessPoolExecutor(readers, multiprocessing.get_context("fork")) as pool:
        begin = time.monotonic() + 1
        futures = [pool.submit(direct_reads, path, offsets, begin, seconds) for _ in range(readers)]
        return sum(future.result() for future in futures) / seconds


def kilobytes_read(member: Member) -> float:
    assert member.child
    return int(re.findall(r"read_bytes: (\d+)", Path(f"/proc/{member.child.pid}/io").read_text())[0]) / 1e3


@contextlib.contextmanager
def cached_percentages(member: Member) -> Iterator[list[float]]:
    samples: list[float] = []
    with repeating(lambda: samples.append(cached_share(data_file(member)) * 100), SAMPLE_SECONDS):
        yield samples
    samples.append(cached_share(data_file(member)) * 100)


def command(build: str) -> list[str]:
    # A scrub would add to the bytes read per get. Older builds refuse the flag, but ignore the variable.
    return ["env", "REVGATE_SCRUB_INTERVAL=0", build, "serve", NO_QUOTA]


class Bench:
    def __init__(self, options: argparse.Namespace, member: Member) -> None:
        self.options, self.member = options, member
        self.keys = range(round(options.gigabytes * 1e9 / STORE_VALUE_BYTES))
        self.ordered, self.shuffled = self.keys[: len(self.keys) // 2], self.keys[len(self.keys) // 2 :]
        self.gets = Table("gets/s", "KB read/get", "server's CPU µs/get", "% cached")
        self.latency = Table("p99 ms of cached keys", "relative to the quiet store")
        self.lists = Table("MB/s", "KB read/key", "% cached")

    def prepare(self) -> int:
        """Writes the data. Returns the bytes in use, because reads of the unwritten end would not reach the disk."""
        start(self.member)
        fill(self.member, [*self.ordered, *random.Random(0).sample(self.shuffled, len(self.shuffled))], writers=1)
        used = int(status(self.member)["dbSizeInUse"])
        self.member.stop()
        print(f"{len(self.keys):,} keys, data file of {data_file(self.member).stat().st_size / 1e9:.2f} GB", flush=True)
        return used

    @contextlib.contextmanager
    def running(self, build: str) -> Iterator[None]:
        member, path = self.member, data_file(self.member)
        # A page counts for the cgroup that reads it first. The limit must cover the data, but not the program.
        evict(path)
        Path(build).read_bytes()
        with contextlib.ExitStack() as stack:
            cgroup = None if self.options.no_cgroup else stack.enter_context(memory_cgroup())
            print(f"{build}: cache limited by {'a memory cgroup' if cgroup else 'eviction'}", flush=True)
            member.command = cgroup.wrap(command(build)) if cgroup else command(build)
            stack.callback(member.stop)
            start(member)
            assert member.child
            limiter = cgroup or Evictor(member.child.pid)
            limiter.trim(path)
            with repeating(lambda: limiter.trim(path), TRIM_SECONDS):
                yield

    def warm_up(self) -> None:
        """Replaces the cached pages with those of random gets."""
        wanted = kilobytes_read(self.member) + data_file(self.member).stat().st_size * CACHED_SHARE / 1e3
        deadline = time.monotonic() + WARM_UP_SECONDS_MAX
        while kilobytes_read(self.member) < wanted and time.monotonic() < deadline:
            random_gets(self.member.port, self.keys, SAMPLE_SECONDS)

    def measure_gets(self, build: str, clients: Executor) -> None:
        """Also loads the server with cached keys, which separates waiting for a core from waiting for the disk."""
        member, seconds = self.member, self.options.seconds
        self.warm_up()
        quiet = clients.submit(cached_p99_ms, member.port, seconds).result()
        self.latency.add("quiet store", build, quiet, 1)
        for case, keys in (("random gets", self.keys), ("gets of cached keys", HOT_KEYS)):
            read, cpu = kilobytes_read(member), cpu_seconds(member)
            with cached_percentages(member) as cached:
                load = clients.submit(random_gets, member.port, keys, seconds)
                loaded = clients.submit(cached_p99_ms, member.port, seconds).result()
                gets, elapsed = load.result()
            read, cpu = kilobytes_read(member) - read, cpu_seconds(member) - cpu
            self.gets.add(case, build, gets / elapsed, read / gets, cpu / gets * 1e6, statistics.mean(cached))
            self.latency.add(f"during {case}", build, loaded, loaded / quiet)

    def measure_lists(self, build: str, clients: Executor) -> None:
        for order, half in (("in order", self.ordered), ("in random order", self.shuffled)):
            self.warm_up()
            before = kilobytes_read(self.member)
            with cached_percentages(self.member) as cached:
                keys, seconds = clients.submit(list_keys, self.member.port, half, self.options.seconds).result()
            speed, read = keys * STORE_VALUE_BYTES / seconds / 1e6, kilobytes_read(self.member) - before
            self.lists.add(f"list of keys written {order}", build, speed, read / keys, statistics.mean(cached))

    def measure(self, build: str) -> None:
        # Clients in one process would wait for each other at the interpreter's lock.
        with ProcessPoolExecutor(2, multiprocessing.get_context("fork")) as clients:
            # The first job forks all workers, which must happen before other threads run.
            clients.submit(os.getpid).result()
            with self.running(build):
                self.measure_gets(build, clients)
                self.measure_lists(build, clients)


def run(options: argparse.Namespace, work: Path) -> None:
    require_space(work, options.gigabytes, members=1, copies=1)
    limits: dict[tuple[int, int], list[float]] = {
        (RANDOM_READ_BYTES, CONNECTIONS): [],
        (RANDOM_READ_BYTES, 1): [],
        (LARGE_READ_BYTES, 1): [],
    }
    with contextlib.closing(Member(command(options.builds[0]), work / "member", has_peers=False)) as member:
        bench = Bench(options, member)
        used = bench.prepare()
        for number in range(options.rounds):
            for build in reversed(options.builds) if number % 2 else options.builds:
                bench.measure(build)
            for (size, readers), rates in limits.items():
                offsets = range(0, max(1, used - size), size)
                rates.append(disk_rate(data_file(member), offsets, readers, options.seconds))
    print()
    for table in (bench.gets, bench.latency, bench.lists):
        table.print()
    print("| limit: random reads with O_DIRECT | reads/s | MB/s |\n| --- | --- | --- |")
    for (size, readers), rates in limits.items():
        speeds = [rate * size / 1e6 for rate in rates]
        print(f"| {size >> 10:,} KiB, {readers} at a time | {spread(rates)} | {spread(speeds)} |")
