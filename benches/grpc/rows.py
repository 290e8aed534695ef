"""The rows of `benches/run grpc --kubernetes`: three members, values of 4 KiB, lists and watches, and their limits."""

import argparse
import json
import re
import resource
import shlex
import statistics
import subprocess
import tempfile
import time
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path

from grpc.probes import round_trip_micros, sync_micros
from grpc.servers import KEY, Certificates, Service, cluster, empty_service, recording

RATE, P99, SERVER_CPU, CLIENT_CPU = COLUMNS = ["requests/s", "p99, ms", "server CPU, µs", "client CPU, µs"]
SEGMENTS = "peer segments"
OBJECTS = 20_000
STREAMS, WATCHES_PER_STREAM = 10, 100
PROBE_SECONDS = 0.3
# Pause before a measurement, in which the servers finish the previous writes.
SETTLE_SECONDS = 0.2
TOOL_SECONDS_MAX = 600

Values = dict[str, float]


@dataclass(frozen=True)
class Row:
    """A load. `total` is the number of requests, or of puts to the watched key."""

    name: str
    members: int
    arguments: tuple[str, ...]
    clients: int
    connections: int
    total: int
    put_bytes: int = 0
    at_follower: bool = False


GET = ("range", KEY.decode(), "--consistency=l")
PUT = ("put", "--key-size=32", f"--key-space-size={OBJECTS}", "--sequential-keys")
FILL = Row("put-4k", 1, PUT, 64, 1, OBJECTS, 4096)
LIST = Row("list-4k", 1, ("range", "--prefix"), 1, 1, 5)
WATCH = Row("watch", 1, ("watch", f"--streams={STREAMS}", f"--watch-per-stream={WATCHES_PER_STREAM}"), 10, 10, 300)
# Rows with the same number of members share their servers, in this order.
ROWS = [
    Row("cluster-get-1", 3, GET, 1, 1, 2_000),
    Row("cluster-get-64", 3, GET, 64, 8, 16_000),
    Row("cluster-put-1", 3, PUT, 1, 1, 900, 256),
    Row("follower-get-1", 3, GET, 1, 1, 1_000, at_follower=True),
    Row("follower-put-1", 3, PUT, 1, 1, 500, 256, at_follower=True),
    Row("cluster-put-4k", 3, PUT, 64, 8, 4_000, 4096),
    WATCH,
    FILL,
    LIST,
]


def add_arguments(parser: argparse.ArgumentParser) -> None:
    add = parser.add_argument_group("loads of a Kubernetes control plane").add_argument
    add("--kubernetes", action="store_true", help="measure all of these rows instead of the workloads")
    add("--row", action="append", choices=[row.name for row in ROWS], help="measure only this row")
    add("--tls", choices=["off", "on", "both"], default="both", help="TLS for clients and peers (default: both)")
    add("--connect-to", choices=["all", "leader", "follower"], default="all", help="default: all, like kube-apiserver")
    add("--scale", type=float, default=1.0, help="factor for the number of requests; below 1, lists are shorter too")
    add("--empty-service", default="target/ci/bin/empty", help="the program of tests/etcd/empty")
    add("--no-limits", action="store_true", help="measure only the servers")


def scaled(total: int, scale: float) -> int:
    return max(1, round(total * scale))


def client_cpu_seconds() -> float:
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return usage.ru_utime + usage.ru_stime


def load(tool: str, service: Service, row: Row, scale: float) -> Values:
    """Runs etcd's tool. For watches, each delivered event counts as a request."""
    total = scaled(row.total, scale)
    endpoints, *flags = service.tool_flags
    if row.at_follower and service.follower_url:
        endpoints = f"--endpoints={service.follower_url}"
    command = [tool, *row.arguments, endpoints, *flags, f"--clients={row.clients}", f"--conns={row.connections}"]
    command += ["--precise", f"--put-total={total}" if row is WATCH else f"--total={total}"]
    command += [f"--val-size={row.put_bytes}"] if row.put_bytes else []
    requests = total * STREAMS * WATCHES_PER_STREAM if row is WATCH else total
    segments_before = service.peer_segments()
    server_before, client_before = service.cpu_seconds(), client_cpu_seconds()
    done = subprocess.run(command, capture_output=True, text=True, timeout=TOOL_SECONDS_MAX)
    assert done.returncode == 0 and "Error distribution" not in done.stdout, done.stdout + done.stderr[-2000:]
    values = {
        RATE: float(re.findall(r"Requests/sec:\s+(\S+)", done.stdout)[-1]),
        SERVER_CPU: (service.cpu_seconds() - server_before) / requests * 1e6,
        CLIENT_CPU: (client_cpu_seconds() - client_before) / requests * 1e6,
    }
    if row.at_follower and segments_before:
        values[SEGMENTS] = (service.peer_segments() - segments_before) / requests
    # The tool prints no p99 for few requests. For events, it times only its own loop.
    if row is not WATCH and (p99 := re.search(r" 99% in (\S+)", done.stdout)):
        values[P99] = float(p99[1]) * 1e3
    return values


def title(row: Row, tls: Certificates | None) -> str:
    return f"{row.name}-tls" if tls else row.name


def program(command: str) -> str:
    return Path(shlex.split(command)[0]).name


def profile_name(workload: str, servers: Sequence[str], index: int, number: int) -> str:
    return f"{workload}.{index}-{program(servers[index])}.{number}"


def measure_server(
    options: argparse.Namespace, rows: Sequence[Row], tls: Certificates | None, index: int, number: int
) -> Iterator[Values]:
    with cluster(options.servers[index], rows[0].members, tls, options.connect_to) as service:
        for row in rows:
            if row is LIST and FILL not in rows:
                load(options.tool, service, FILL, min(options.scale, 1))
            time.sleep(SETTLE_SECONDS * min(options.scale, 1))
            name = profile_name(title(row, tls), options.servers, index, number)
            with recording(options.perf, name, options.perf_flags, service.pids):
                values = load(options.tool, service, row, options.scale)
            yield values


def measure_limit(options: argparse.Namespace, row: Row, tls: Certificates | None) -> tuple[Values, Values]:
    """Returns the limit of a row, and the measurements that determine its rate."""
    share = min(options.scale, 1)
    with empty_service(options.empty_service, scaled(OBJECTS, share) if row is LIST else 0, tls) as service:
        empty = load(options.tool, service, row, options.scale)
    probes = {"empty service requests/s": empty[RATE]}
    micros = 1e6 / empty[RATE]
    if row.members > 1 and row.clients == 1:
        probes["round trip µs"] = round_trip = round_trip_micros(PROBE_SECONDS * share)
        micros += round_trip
    if row.put_bytes:
        probes["fdatasync µs"] = sync = sync_micros(row.put_bytes * row.clients, PROBE_SECONDS * share)
        # A single client waits for each step. Many clients share a sync, which overlaps with other requests.
        micros = micros + sync if row.clients == 1 else max(micros, sync / row.clients)
    return {RATE: 1e6 / micros, SERVER_CPU: empty[SERVER_CPU], CLIENT_CPU: empty[CLIENT_CPU]}, probes


def cell(rounds: Sequence[Sequence[Values]], index: int, column: str) -> str:
    """Formats the median, and the ratio to the first server with its spread."""
    if not all(column in results[index] for results in rounds):
        return "-"
    median = f"{statistics.median(results[index][column] for results in rounds):,.2f}"
    ratios = [results[index][column] / results[0][column] for results in rounds]
    return f"{median} ({statistics.median(ratios):.2f}; {min(ratios):.2f} to {max(ratios):.2f})" if index else median


def print_row(name: str, servers: Sequence[str], rounds: Sequence[Sequence[Values]], probes: Sequence[Values]) -> None:
    labels = [program(server) for server in servers]
    if probes[0]:
        medians = (f"{probe} {statistics.median(values[probe] for values in probes):,.1f}" for probe in probes[0])
        labels.append(f"limit ({'; '.join(medians)})")
    for index, label in enumerate(labels):
        print(f"| {name} | {label} |", " | ".join(cell(rounds, index, column) for column in COLUMNS), "|", flush=True)


def compare(options: argparse.Namespace, rows: Sequence[Row], tls: Certificates | None) -> None:
    """Measures and prints rows that share their servers. The order of the servers changes from round to round."""
    count = len(options.servers)
    rounds: dict[Row, list[list[Values]]] = {row: [] for row in rows}
    probed: dict[Row, list[Values]] = {row: [] for row in rows}
    for number in range(options.rounds):
        order = [(turn + number) % count for turn in range(count)]
        results = {index: list(measure_server(options, rows, tls, index, number)) for index in order}
        for position, row in enumerate(rows):
            servers = [results[index][position] for index in range(count)]
            limit, probes = ({}, {}) if options.no_limits else measure_limit(options, row, tls)
            rounds[row].append([*servers, limit])
            probed[row].append(probes)
            if options.json:
                line = {"workload": row.name, "tls": bool(tls), "round": number, "servers": servers}
                print(json.dumps({**line, "limit": limit, "probes": probes}), flush=True)
    if not options.json:
        for row in rows:
            print_row(title(row, tls), options.servers, rounds[row], probed[row])


def run(options: argparse.Namespace) -> None:
    if not options.no_limits and not Path(options.empty_service).exists():
        raise SystemExit(f"{options.empty_service} is missing; build it as --help shows, or use --no-limits")
    if not options.json:
        print("| row | server |", " | ".join(COLUMNS), "|\n" + "| --- " * (len(COLUMNS) + 2) + "|")
    selected = [row for row in ROWS if not options.row or row.name in options.row]
    with tempfile.TemporaryDirectory() as work:
        for mode in ["off", "on"] if options.tls == "both" else [options.tls]:
            tls = Certificates(work) if mode == "on" else None
            for members in dict.fromkeys(row.members for row in selected):
                compare(options, [row for row in selected if row.members == members], tls)
