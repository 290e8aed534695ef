"""Compares servers over gRPC with etcd's `benchmark` tool: 64 clients on 8 connections. Prints medians.

    go build -C tests/etcd -o "$PWD/target/ci/bin/" go.etcd.io/etcd/v3/tools/benchmark ./empty
    benches/run grpc "$(.ci/fetch-etcd)" "target/release/revgate serve"

Measurements alternate between the servers, and each uses a new store. Ratios are relative to the first server in the
same round, because the speed of a shared machine changes between rounds. `cargo bench --bench gateway` runs this script
for its rows `grpc`, `grpc-k8s` and `grpc-k8s-tls`.

--kubernetes measures three members (rows `cluster-*`), values of 4 KiB, lists and watches instead. Rows with the same
number of members share a store, and server CPU is the sum over the members. Each ratio has its lowest and highest round.
The limit of a row follows from an empty gRPC service, a round trip between two processes, and fdatasync.
"""

import argparse
import contextlib
import json
import operator
import re
import resource
import shlex
import statistics
import subprocess
import sys
import tempfile
import urllib.request
from pathlib import Path

# `cargo bench --bench gateway` starts this file without the search path that benches/run sets.
sys.path[:0] = [str(Path(__file__).resolve().parents[2] / folder) for folder in ("benches", "tests")]

from grpc import rows as grpc_rows
from grpc.rows import COLUMNS, profile_name
from grpc.servers import recording
from kit.launcher import Member

WRITE_FLAGS = ["--key-size=32", "--val-size=256", "--key-space-size=100000"]
WORKLOADS = {"put": ["put", *WRITE_FLAGS], "txn-put": ["txn-put", *WRITE_FLAGS], "range": ["range", "key"]}


@contextlib.contextmanager
def running(command):
    """Starts a server, and writes the key that `range` reads."""
    with tempfile.TemporaryDirectory() as work:
        with contextlib.closing(Member(shlex.split(command), f"{work}/server", has_peers=False)) as server:
            yield server.start().wait_ready(lambda: put_key(server.url))


def put_key(url):
    return urllib.request.urlopen(f"{url}/v3/kv/put", b'{"key":"a2V5","value":"%s"}' % (b"AAAA" * 85), 10).read()


def cpu_seconds(server):
    """Returns the CPU time of the server, and of all clients that have exited."""
    clients = resource.getrusage(resource.RUSAGE_CHILDREN)
    return server.cpu_seconds(), clients.ru_utime + clients.ru_stime


def measure(options, index, workload, number):
    """Returns a value for each of the columns."""
    name = profile_name(workload, options.servers, index, number)
    with running(options.servers[index]) as server, recording(options.perf, name, options.perf_flags, [server.child.pid]):
        flags = [f"--endpoints={server.url}", "--clients=64", "--conns=8", f"--total={options.requests}", "--precise"]
        before = cpu_seconds(server)
        report = subprocess.run([options.tool, *WORKLOADS[workload], *flags], capture_output=True, text=True, check=True).stdout
        cpu = [(end - start) / options.requests * 1e6 for start, end in zip(before, cpu_seconds(server))]
    assert "Error distribution" not in report, report
    return [float(re.search(r"Requests/sec:\s+(\S+)", report)[1]), float(re.search(r" 99% in (\S+)", report)[1]) * 1e3, *cpu]


def measure_round(options, workload, number):
    """Returns the values of each server. The order of the servers changes from round to round."""
    count = len(options.servers)
    order = [(turn + number) % count for turn in range(count)]
    results = {index: measure(options, index, workload, number) for index in order}
    return [results[index] for index in range(count)]


def print_json(options):
    for workload in options.workload or WORKLOADS:
        for number in range(options.rounds):
            servers = [dict(zip(COLUMNS, values)) for values in measure_round(options, workload, number)]
            print(json.dumps({"workload": workload, "round": number, "servers": servers}), flush=True)


def main():
    parser = argparse.ArgumentParser(
        "benches/run grpc", description=__doc__, formatter_class=argparse.RawTextHelpFormatter
    )
    parser.add_argument("servers", nargs="+", help="commands that start a server")
    parser.add_argument("--tool", default="target/ci/bin/benchmark")
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--requests", type=int, default=100_000)
    parser.add_argument("--workload", action="append", choices=WORKLOADS)
    parser.add_argument("--json", action="store_true", help="print a line of JSON for each round instead of medians")
    parser.add_argument("--perf", type=Path, metavar="DIR", help="record the servers in DIR/ROW.SERVER.ROUND.data; *.pids starts with the leader")
    parser.add_argument("--perf-flags", default="-e cpu-clock -F 1999 -g", help="flags of `perf record` (default: %(default)s)")
    grpc_rows.add_arguments(parser)
    options = parser.parse_args()
    if options.kubernetes or options.row:
        if options.workload:
            parser.error("--workload cannot be combined with --kubernetes or --row")
        grpc_rows.run(options)
        return
    if options.json:
        print_json(options)
        return
    print("| workload | server |", " | ".join(COLUMNS), "|\n" + "| --- " * (len(COLUMNS) + 2) + "|")
    for workload in options.workload or WORKLOADS:
        rounds = [measure_round(options, workload, number) for number in range(options.rounds)]
        for index, server in enumerate(options.servers):
            values = zip(*(results[index] for results in rounds))
            ratios = zip(*(map(operator.truediv, results[index], results[0]) for results in rounds))
            cells = [f"{statistics.median(value):,.1f} ({statistics.median(ratio):.2f})" for value, ratio in zip(values, ratios)]
            print(f"| {workload} | {Path(shlex.split(server)[0]).name} |", " | ".join(cells), "|", flush=True)


if __name__ == "__main__":
    main()
