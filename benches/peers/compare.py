"""Compares /kv with Consul, NATS KV and Valkey. Each has one member, and syncs every write.

`benches/run peers` first installs the other stores. The stores take turns in each round, and each measurement has a
new one. Each store has its own client, which competes with it for the processors, so compare the CPU time first.
"""

import argparse
import contextlib
import functools
import json
import re
import socket
import statistics
import subprocess
import tempfile
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path

from grpc.servers import Service
from kit.client import fetch
from kit.costs import Costs, counted_member
from kit.launcher import HOST, Member, Process, free_port

KEYS, VALUE, TXN_PUTS = 1000, "v" * 256, 100
# valkey-benchmark takes a number of requests. These rates let it run about as long as the other clients.
VALKEY_RATES = {("put", 1): 3000, ("txn", 8): 2000}
VALKEY_RATE_DEFAULT = 40_000
# Lua expressions for wrk. Values differ, because Consul skips a write that changes nothing.
REQUESTS = {
    "put": f'wrk.format("PUT", path .. "/k/" .. n % {KEYS}, nil, string.format("%016d", n):rep(16))',
    "get": f'wrk.format("GET", path .. "/k/" .. n % {KEYS})',
    "txn": f'wrk.format("POST", path, nil, txns[n % {KEYS // TXN_PUTS} + 1])',
}
SCRIPT = """
local n, path, txns = 0, "{path}", {{ {txns} }}
function request() n = n + 1; return {request} end
function done(all)
  local errors = all.errors
  print("result", all.requests, all.duration / 1e6, errors.status + errors.timeout + errors.read + errors.write)
end
"""


@dataclass(frozen=True)
class Row:
    name: str
    load: str
    clients: int
    # The other stores that have this operation.
    peers: Sequence[str]


ALL_PEERS = "consul", "nats", "valkey"
ROWS = [
    Row("put, 1 client", "put", 1, ALL_PEERS),
    Row("put, 64 clients", "put", 64, ALL_PEERS),
    Row("get, 64 clients", "get", 64, ALL_PEERS),
    # A transaction of Consul has at most 64 steps, and NATS KV has none.
    Row(f"transaction of {TXN_PUTS} puts, 8 clients", "txn", 8, ["valkey"]),
    Row("deliveries to 1,000 WebSockets, 1 put in flight", "fan-out", 1, ["nats"]),
    Row("deliveries to 1,000 WebSockets, 32 puts in flight", "fan-out", 32, ["nats"]),
    Row("1,000 WebSockets that resume at once", "resume", 16, ["nats"]),
]
COUNTED_ROWS = ROWS[:3]
# A member has one worker for each processor, and one of each other thread.
THREADS = "revgate-worker", "revgate-raft", "wal", "backend", "watch", "watch-history"


@dataclass
class Store:
    kind: str
    process: Process
    port: int
    socket_port: int
    work: Path

    def cpu_seconds(self) -> float:
        assert self.process.child
        return Service([self.process.child.pid], []).cpu_seconds()

    def thread_seconds(self) -> list[float]:
        """Returns the CPU time of each kind of thread in THREADS."""
        assert self.process.child
        seconds = dict.fromkeys(THREADS, 0.0)
        for task in Path(f"/proc/{self.process.child.pid}/task").iterdir():
            # A thread can end meanwhile.
            with contextlib.suppress(OSError):
                if (name := (task / "comm").read_text().strip()) in seconds:
                    seconds[name] += int((task / "schedstat").read_text().split()[0]) / 1e9
        return list(seconds.values())

    def path(self) -> str:
        return "/v1/kv" if self.kind == "consul" else "/kv"

    def is_ready(self) -> object:
        if self.kind in ("revgate", "consul"):
            return fetch(f"http://{HOST}:{self.port}{self.path()}/ready", "PUT", b"1")
        socket.create_connection((HOST, self.port)).close()
        return True


def peer_command(kind: str, work: Path, port: int, second_port: int) -> list[str]:
    config = work / "config.json"
    if kind == "consul":
        ports = {"http": port, "server": second_port, "serf_lan": free_port(), "serf_wan": -1, "dns": -1, "grpc": -1}
        addresses = {"bind_addr": HOST, "client_addr": HOST, "ports": ports, "disable_update_check": True}
        raft = {"server": True, "bootstrap": True, "performance": {"raft_multiplier": 1}}
        config.write_text(json.dumps({"data_dir": f"{work}/data", "log_level": "err", **addresses, **raft}))
        return ["consul", "agent", "-config-file", str(config)]
    if kind == "nats":
        streams = {"store_dir": str(work), "sync_interval": "always"}
        sockets = {"listen": f"{HOST}:{second_port}", "no_tls": True}
        config.write_text(json.dumps({"listen": f"{HOST}:{port}", "jetstream": streams, "websocket": sockets}))
        return ["nats-server", "-c", str(config)]
    log = ["--appendonly", "yes", "--appendfsync", "always", "--save", "", "--auto-aof-rewrite-percentage", "0"]
    return ["valkey-server", "--bind", HOST, "--port", str(port), "--dir", str(work), *log]


@contextlib.contextmanager
def new_store(name: str, builds: dict[str, str]) -> Iterator[Store]:
    with tempfile.TemporaryDirectory() as directory:
        work = Path(directory)
        if name in builds:
            member = Member([builds[name], "serve"], work / "data")
            store = Store("revgate", member, member.port, member.port, work)
        else:
            port, second_port = free_port(), free_port()
            process = Process(peer_command(name, work, port, second_port), work / f"{name}.log")
            store = Store(name, process, port, second_port, work)
        with contextlib.closing(store.process):
            store.process.start().wait_ready(store.is_ready)
            yield store


def wrk(store: Store, load: str, clients: int, seconds: int) -> tuple[float, float]:
    """Returns the number of requests, and the seconds that they took."""
    steps = [{"put": f"k/{number}", "value": VALUE} for number in range(KEYS)]
    txns = (json.dumps(json.dumps({"do": steps[first : first + TXN_PUTS]})) for first in range(0, KEYS, TXN_PUTS))
    script = store.work / "load.lua"
    script.write_text(SCRIPT.format(path=store.path(), txns=", ".join(txns), request=REQUESTS[load]))
    command = ["wrk", "-t1", f"-c{clients}", f"-d{seconds}s", "-s", str(script), f"http://{HOST}:{store.port}"]
    count, took, failed = map(float, subprocess.check_output(command, text=True).split("result")[1].split())
    assert not failed, f"{failed:g} requests to {store.kind} have failed"
    return count, took


def valkey_benchmark(store: Store, load: str, clients: int, seconds: int) -> tuple[float, float]:
    count, key = seconds * VALKEY_RATES.get((load, clients), VALKEY_RATE_DEFAULT), "k/__rand_int__"
    request = {"put": ["SET", key, VALUE], "get": ["GET", key], "txn": ["MSET", *[key, VALUE] * TXN_PUTS]}[load]
    flags = ["-h", HOST, "-p", str(store.port), "-c", str(clients), "-n", str(count), "-r", str(KEYS), "--csv"]
    report = subprocess.check_output(["valkey-benchmark", *flags, *request], text=True)
    return count, count / float(re.findall(r'","([\d.]+)"', report)[0])


@contextlib.contextmanager
def prepared(store: Store, row: Row, seconds: int) -> Iterator[Callable[[], tuple[float, float]]]:
    """Prepares a load. Yields a function that returns its number of operations, and the seconds that they took."""
    if store.kind == "nats" or row.load not in REQUESTS:
        flags = [f"-system={store.kind}", f"-load={row.load}", f"-clients={row.clients}", f"-duration={seconds}s"]
        addresses = [f"-address={HOST}:{store.port}", f"-sockets={HOST}:{store.socket_port}"]
        with subprocess.Popen(["peerload", *flags, *addresses], stdout=subprocess.PIPE, text=True) as client:

            def result() -> tuple[float, float]:
                assert client.stdout
                count, took = client.stdout.readline().split()
                return float(count), float(took)

            assert client.stdout and client.stdout.readline() == "ready\n", f"the load for {store.kind} has failed"
            yield result
    else:
        run = valkey_benchmark if store.kind == "valkey" else wrk
        if row.load == "get":
            run(store, "put", row.clients, 1)
        yield functools.partial(run, store, row.load, row.clients, seconds)


def measure(name: str, builds: dict[str, str], row: Row, seconds: int) -> list[float]:
    """Returns the operations per second, and the CPU time for one in microseconds: in all, and in each of THREADS."""
    with new_store(name, builds) as store, prepared(store, row, seconds) as load:
        before, (count, took) = [store.cpu_seconds(), *store.thread_seconds()], load()
        after = [store.cpu_seconds(), *store.thread_seconds()]
        return [count / took, *((end - start) / count * 1e6 for start, end in zip(before, after, strict=True))]


def count_work(program: str, row: Row, seconds: int) -> Costs:
    with counted_member(program) as member:
        store = Store("revgate", member, member.port, member.port, member.data_dir.parent)
        with prepared(store, row, seconds) as load:
            return member.costs_of(lambda: load()[0])


def rounded(value: float) -> str:
    return f"{value:,.0f}" if value >= 100 else f"{value:.1f}" if value >= 10 else f"{value:.2f}"


def spread(values: Sequence[float]) -> str:
    return f"{rounded(statistics.median(values))} ({rounded(min(values))} to {rounded(max(values))})"


def print_cells(*cells: str) -> None:
    print("|", " | ".join(cells), "|", flush=True)


def print_head(*cells: str) -> None:
    print()
    print_cells(*cells)
    print_cells(*["---"] * len(cells))


def in_turns(names: Sequence[str], rounds: int) -> list[str]:
    """Returns the names once for each round. The order changes from round to round."""
    return [names[(turn + number) % len(names)] for number in range(rounds) for turn in range(len(names))]


def compare_speed(builds: dict[str, str], options: argparse.Namespace) -> None:
    print_head("load", "store", "per second", "CPU µs", "revgate / store: rate", "revgate / store: CPU")
    by_thread = {}
    for row in (row for row in ROWS if row.load in options.loads):
        results = {name: list[list[float]]() for name in [*builds, *(() if options.alone else row.peers)]}
        for name in in_turns(list(results), options.rounds):
            results[name].append(measure(name, builds, row, options.seconds))
        for name, rounds in results.items():
            values = [spread([each[figure] for each in rounds]) for figure in (0, 1)]
            pairs = list(zip(results["revgate"], rounds, strict=True))
            ratios = [spread([ours[figure] / theirs[figure] for ours, theirs in pairs]) for figure in (0, 1)]
            is_first = name == "revgate"
            print_cells(row.name if is_first else "", name, *values, *(["", ""] if is_first else ratios))
        by_thread[row.name] = [statistics.median(values) for values in zip(*results["revgate"], strict=True)][2:]
    print_head("CPU µs of revgate by thread", *THREADS)
    for load, micros in by_thread.items():
        print_cells(load, *map(rounded, micros))


def compare_work(builds: dict[str, str], options: argparse.Namespace) -> None:
    print_head("load", "store", "allocations", "their bytes", "reads of the clock", "context switches")
    for row in (row for row in COUNTED_ROWS if row.load in options.loads):
        results = {name: list[Costs]() for name in builds}
        for name in in_turns(list(builds), options.rounds):
            results[name].append(count_work(builds[name], row, options.seconds))
        for name, rounds in results.items():
            print_cells(row.name if name == "revgate" else "", name, *map(spread, zip(*rounds, strict=True)))


def main() -> None:
    loads = list(dict.fromkeys(row.load for row in ROWS))
    parser = argparse.ArgumentParser(
        "benches/run peers", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("revgate")
    parser.add_argument("--other", metavar="BUILD", help="also measure this build of revgate")
    parser.add_argument("--alone", action="store_true", help="measure only revgate")
    parser.add_argument("--work", action="store_true", help="also count allocations; needs dynamically linked builds")
    parser.add_argument("--loads", nargs="+", choices=loads, default=loads)
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--seconds", type=int, default=2, help="length of each measurement")
    options = parser.parse_args()
    builds = {"revgate": options.revgate} | ({"other build": options.other} if options.other else {})
    compare_speed(builds, options)
    if options.work:
        compare_work(builds, options)


if __name__ == "__main__":
    main()
