"""Measures the server's CPU time for watches that resume or cover several folders, and for pages under writes.

    benches/run watchers resume target/release/revgate "$(.ci/fetch-etcd)"
    benches/run watchers pages target/release/revgate
    benches/run watchers folders target/release/revgate --older PREVIOUS_RELEASE

The servers take turns in each round. Ratios compare values of the same round.
"""

import argparse
import contextlib
import functools
import itertools
import multiprocessing
import random
import resource
import socket
import subprocess
import tempfile
import time
from collections import defaultdict
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ProcessPoolExecutor, ThreadPoolExecutor
from pathlib import Path

from grpc.servers import Service
from kit.client import Client, send, until
from kit.launcher import HOST, WAIT_SECONDS_MAX, Member
from kit.relay import Relay

from features.follow import QUOTA, VALUE, Grpc, field
from features.leases import spread

CONNECTIONS, BUSY_KEYS, LIVE_WATCHERS, LIVE_PAUSE_SECONDS = 20, 1000, 10, 0.001
PUTS_PER_TXN, REQUESTS_AT_A_TIME, CHANGED_ONE_IN = 100, 128, 50
# A reader that has received this much has begun to read the folder.
BEGUN_BYTES = 10_000
FOLDERS, FOLDER_TXNS = 8, 100
IDLE_SECONDS, IDLE_CORES = 0.1, 0.02
FORK = multiprocessing.get_context("fork")
LIVE_STARTED, LIVE_STOPPED = FORK.Event(), FORK.Event()


@contextlib.contextmanager
def new_member(*command: str) -> Iterator[Member]:
    with tempfile.TemporaryDirectory() as work, contextlib.closing(Member([*command, QUOTA], f"{work}/data")) as member:
        yield member.run()


def cpu_seconds(member: Member, action: Callable[[], object]) -> float:
    """Returns the member's CPU time for an action, from one idle period to the next."""
    assert member.child
    clock = Service([member.child.pid], []).cpu_seconds

    def when_idle() -> float:
        before = clock()
        time.sleep(IDLE_SECONDS)
        return before if clock() - before < IDLE_SECONDS * IDLE_CORES else 0

    began = until(when_idle, "the member is idle")
    action()
    return until(when_idle, "the member is idle") - began


def write(member: Member, keys: Sequence[bytes], per_txn: int = PUTS_PER_TXN) -> None:
    client = Grpc(member.port)
    with client.socket:
        for first in range(0, len(keys), per_txn):
            client.wait(REQUESTS_AT_A_TIME - 1)
            puts = (field(2, field(2, field(1, key) + field(2, VALUE))) for key in keys[first : first + per_txn])
            client.start("KV/Txn", [b"".join(puts)])
        client.wait()


def watch_request(folder: int, revision: int) -> bytes:
    # Field 3 is the start revision, as a varint that is padded to four bytes.
    start = bytes([3 << 3, *(revision >> shift & 0x7F | 0x80 for shift in (0, 7, 14)), revision >> 21])
    return field(1, field(1, b"quiet/%d/" % folder) + field(2, b"quiet/%d0" % folder) + start)


def resume_watches(member: Member, requests: list[bytes]) -> None:
    with contextlib.ExitStack() as stack:
        shares = {Grpc(member.port): requests[n::CONNECTIONS] for n in range(min(CONNECTIONS, len(requests)))}
        for client, share in shares.items():
            stack.enter_context(client.socket).settimeout(WAIT_SECONDS_MAX)
            client.start("Watch/Watch", share, is_unary=False)
        for client, share in shares.items():
            while client.events < len(share):
                client.read()
            assert client.events == len(share), f"{len(share)} watches got {client.events} events"


def live_delays(port: int) -> list[float]:
    """Returns the times from each put to its last watcher, in milliseconds, until LIVE_STOPPED is set."""
    writer, watchers, delays = Grpc(port), [Grpc(port) for _ in range(LIVE_WATCHERS)], list[float]()
    for watcher in watchers:
        watcher.watch([b"live"])
    LIVE_STARTED.set()
    while not delays or not LIVE_STOPPED.wait(LIVE_PAUSE_SECONDS):
        began = time.monotonic()
        writer.put(b"live")
        for watcher in watchers:
            while watcher.events <= len(delays):
                watcher.read()
        delays.append((time.monotonic() - began) * 1e3)
        writer.wait()
    return delays


def live_delays_during(member: Member, action: Callable[[], object]) -> list[float]:
    LIVE_STARTED.clear()
    LIVE_STOPPED.clear()
    with ProcessPoolExecutor(1, FORK) as pool:
        delays = pool.submit(live_delays, member.port)
        try:
            assert LIVE_STARTED.wait(WAIT_SECONDS_MAX), "the live watchers did not start"
            action()
        finally:
            LIVE_STOPPED.set()
        return delays.result()


def ratio(values: list[float], bases: list[float]) -> str:
    return spread([value / base for value, base in zip(values, bases, strict=True)])


def resume(options: argparse.Namespace) -> None:
    few, many = options.watches
    with new_member(options.revgate, "serve") as ours, new_member(options.etcd) as theirs:
        members = {"revgate": ours, "etcd": theirs}
        for member in members.values():
            write(member, [b"busy/%d" % (n % BUSY_KEYS) for n in range(options.revisions)], 1)
            write(member, [b"quiet/%d/key" % n for n in range(many)])
        turns: list[tuple[str, int, Callable[[], None]]] = []
        for number, count in itertools.product(range(options.rounds), (few, many)):
            requests = [watch_request(n, 2 + n * options.revisions // count) for n in range(count)]
            random.Random(number).shuffle(requests)
            for name in list(members)[:: -1 if number % 2 else 1]:
                turns.append((name, count, functools.partial(resume_watches, members[name], requests)))

        cpu: dict[tuple[str, int], list[float]] = defaultdict(list)
        for name, count, action in turns:
            cpu[name, count].append(cpu_seconds(members[name], action) * 1e3)
        for count in (few, many):
            times = ", ".join(f"{name} {spread(cpu[name, count])}" for name in members)
            print(f"{count} watches, CPU ms: {times}; ratio {ratio(cpu['revgate', count], cpu['etcd', count])}")
        for name in members:
            print(f"{name}, CPU time of {many} watches to {few}: {ratio(cpu[name, many], cpu[name, few])}", flush=True)

        # Live puts cost CPU time and extend the history, so they have their own rounds, which come last.
        delays: dict[tuple[str, int], list[float]] = defaultdict(list)
        for name, count, action in [(name, 0, lambda: time.sleep(2)) for name in members] + turns:
            delays[name, count] += live_delays_during(members[name], action)
        # One round can be too short for a p99, so the rounds are pooled.
        for (name, count), values in sorted(delays.items()):
            p99 = sorted(values)[len(values) * 99 // 100]
            print(f"{name}, live delay beside {count} watches, ms: p99 {p99:.2f}, {spread(values)}, {len(values)} puts")


def read_folder(revgate: str, reader: str, url: str, revision: int) -> None:
    if reader == "initial":
        with send(f"{url}/kv/app/?watch&initial") as response:
            text = b""
            while b'"synced"' not in text:
                assert (part := response.read1(1 << 20)), "the watch has ended"
                text = text[-8:] + part
    else:
        flags = ["--dry-run", "--steps", f"--revision={revision}"] if reader == "revert" else []
        command = [revgate, reader, "app/", f"--endpoint={url}", *flags]
        done = subprocess.run(command, stdout=subprocess.DEVNULL, stderr=subprocess.PIPE)
        assert done.returncode == 0, done


def read_under_writes(member: Member, read: Callable[[str], None], changed: list[bytes]) -> float:
    """Returns the CPU time of a read. A relay pauses it during the writes, so that their time can be subtracted."""
    writes = []

    def run() -> None:
        with ThreadPoolExecutor(1) as pool, contextlib.closing(Relay(member.port)) as relay:
            relay.hold_responses(lambda delivered: delivered > BEGUN_BYTES)
            reading = pool.submit(read, relay.url)
            until(lambda: relay.is_holding or reading.done(), "the read has begun")
            assert relay.is_holding, f"the read ended before the writes: {reading.exception()!r}"
            writes.append(cpu_seconds(member, lambda: write(member, changed)))
            relay.mend()
            reading.result()

    return cpu_seconds(member, run) - writes[0]


def pages(options: argparse.Namespace) -> None:
    small, large = options.keys
    readers, stores = ("initial", "export", "revert"), []
    micros: dict[tuple[str, int], list[float]] = defaultdict(list)
    with contextlib.ExitStack() as stack:
        for size in (small, large):
            member = stack.enter_context(new_member(options.revgate, "serve"))
            keys = [b"app/%08d" % n for n in range(size)]
            write(member, keys)
            stores.append((size, member, Client(member.port).revision(), keys[::CHANGED_ONE_IN]))
        for number, reader in itertools.product(range(options.rounds), readers):
            for size, member, revision, changed in stores[:: -1 if number % 2 else 1]:
                read = functools.partial(read_folder, options.revgate, reader, revision=revision)
                micros[reader, size].append(read_under_writes(member, read, changed) / size * 1e6)
    for reader in readers:
        times = ", ".join(f"{spread(micros[reader, size])} of {size}" for size in (small, large))
        print(f"{reader}, CPU us for a key: {times}; ratio {ratio(micros[reader, large], micros[reader, small])}")


def anonymous_kib(member: Member) -> int:
    assert member.child
    return int(Path(f"/proc/{member.child.pid}/status").read_text().split("RssAnon:")[1].split()[0])


def fan_out(program: str, clients: int, queries: list[str]) -> tuple[float, float]:
    """Returns the KiB for a client with these watches, and the CPU time of changes in all folders."""

    def read_until(watch: socket.socket, text: bytes) -> None:
        received = b""
        while text not in received:
            received = received[-len(text) :] + watch.recv(1 << 16)

    def change() -> None:
        for number in range(FOLDER_TXNS):
            write(member, [b"%d/key-%d." % (folder, number) for folder in range(FOLDERS)])
            for watch in watches:
                read_until(watch, b"key-%d." % number)

    with new_member(program, "serve") as member, contextlib.ExitStack() as stack:
        before, watches = anonymous_kib(member), []
        for query in queries * clients:
            watches.append(stack.enter_context(socket.create_connection((HOST, member.port), WAIT_SECONDS_MAX)))
            watches[-1].sendall(f"GET /kv?{query}&watch&progress=10m HTTP/1.1\r\nHost: {HOST}\r\n\r\n".encode())
            read_until(watches[-1], b"progress")
        return (anonymous_kib(member) - before) / clients, cpu_seconds(member, change)


def folders(options: argparse.Namespace) -> None:
    resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)
    queries = [f"prefix={folder}/" for folder in range(FOLDERS)]
    rows = {
        "one watch of eight folders": (options.revgate, ["&".join(queries)]),
        "eight watches": (options.revgate, queries),
        "one folder": (options.revgate, queries[:1]),
        "one folder, older release": (options.older, queries[:1]),
    }
    rounds = [[fan_out(row[0], options.clients, row[1]) for row in rows.values()] for _ in range(options.rounds)]
    print("| each client has | KiB for a client | CPU time, s |\n| --- | --- | --- |")
    for name, figures in zip(rows, zip(*rounds, strict=True), strict=True):
        print(f"| {name} | {spread([kib for kib, _ in figures])} | {spread([seconds for _, seconds in figures])} |")


def main() -> None:
    parser = argparse.ArgumentParser(
        "benches/run watchers", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    commands = parser.add_subparsers(required=True)
    resuming, paging, selecting = map(commands.add_parser, ("resume", "pages", "folders"))
    for command, step in ((resuming, resume), (paging, pages), (selecting, folders)):
        command.set_defaults(step=step)
        command.add_argument("revgate")
        command.add_argument("--rounds", type=int, default=5)
    resuming.add_argument("etcd")
    resuming.add_argument("--watches", type=int, nargs=2, default=[1000, 10_000], metavar=("FEW", "MANY"))
    resuming.add_argument("--revisions", type=int, default=100_000)
    paging.add_argument("--keys", type=int, nargs=2, default=[100_000, 1_000_000], metavar=("SMALL", "LARGE"))
    selecting.add_argument("--older", required=True)
    selecting.add_argument("--clients", type=int, default=500)
    options = parser.parse_args()
    options.step(options)


if __name__ == "__main__":
    main()
