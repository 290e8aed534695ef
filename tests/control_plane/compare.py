"""Runs the same control plane on etcd and on revgate, and prints a table. STORES=revgate measures only revgate.

Each store has three members. Its CPU time and memory are sums over the members.
"""

import os
import re
import statistics
import time
from base64 import b64decode, b64encode
from pathlib import Path

from cluster import PROTOBUF, ControlPlane, create_credentials
from processes import log
from store import Store, create_certificates
from workload import CONFIG_MAPS, PODS, Traffic, create_nodes, create_pods

MEMBERS = 3
TRAFFIC_SECONDS = 60
OBJECTS = PODS * 10
TXN_PUTS = 100


def seconds_of(action):
    began = time.monotonic()
    action()
    return time.monotonic() - began


def cpu_seconds(store):
    return sum(member.cpu_seconds() for member in store.members)


def memory_mib(store, field):
    """Returns the sum of a field of /proc/PID/status over the members."""
    statuses = [Path(f"/proc/{member.child.pid}/status").read_text() for member in store.members]
    return sum(int(re.search(rf"{field}:\s+(\d+)", status)[1]) for status in statuses) / 1024


def measure_creation(api, store):
    before = cpu_seconds(store)
    yield "time to start all pods, s", seconds_of(lambda: create_pods(api))
    yield "store CPU to start all pods, s", cpu_seconds(store) - before


def measure_traffic(api, store):
    cpu_before, before = cpu_seconds(store), api.metrics()
    with Traffic(api) as traffic:
        time.sleep(TRAFFIC_SECONDS)
    assert traffic.errors == 0
    yield "store CPU during rollouts, s", cpu_seconds(store) - cpu_before
    after = api.metrics()
    total, count = (after(name) - before(name) for name in ("etcd_request_duration_seconds_sum", "etcd_request_duration_seconds_count"))
    yield "store latency at the API server, mean, ms", total / count * 1e3
    for name, seconds in traffic.seconds.items():
        percentiles = statistics.quantiles(seconds, n=100)
        yield f"{name}, median, ms", percentiles[49] * 1e3
        yield f"{name}, p99, ms", percentiles[98] * 1e3
    yield "store memory, peak resident, MiB", memory_mib(store, "VmHWM")
    yield "store memory without mapped files, MiB", memory_mib(store, "RssAnon")
    lists = [seconds_of(lambda: api.request("/api/v1/pods", accept=PROTOBUF)) for _ in range(7)]
    yield f"list of {PODS:,} pods, ms", statistics.median(lists) * 1e3


def add_config_maps(store):
    """Copies the stored config map `copy-000000` under new names, until there are OBJECTS pods and config maps."""
    first, prefix = b"copy-000000", b"/registry/configmaps/default/"
    value = b64decode(store.call("kv/range", {"key": b64encode(prefix + first).decode()})["kvs"][0]["value"])
    for start in range(0, OBJECTS - PODS, TXN_PUTS):
        names = [b"copy-%06d" % number for number in range(start, start + TXN_PUTS)]
        puts = [{"key": b64encode(prefix + name).decode(), "value": b64encode(value.replace(first, name)).decode()} for name in names]
        store.call("kv/txn", {"success": [{"request_put": put} for put in puts]})


def measure_start(store):
    before = cpu_seconds(store)
    starts = [seconds_of(lambda: ControlPlane(store).stop()) for _ in range(3)]
    yield f"API server ready with {OBJECTS:,} objects, s", statistics.median(starts)
    yield "store CPU per API server start, s", (cpu_seconds(store) - before) / len(starts)


def measure(kind):
    """Yields a (name, value) pair for each measurement."""
    log(f"measuring {kind}")
    store = Store(kind, MEMBERS)
    plane = ControlPlane(store)
    create_nodes(plane.api)
    plane.start_controllers()
    yield from measure_creation(plane.api, store)
    yield from measure_traffic(plane.api, store)
    plane.api.request(CONFIG_MAPS, "POST", {"metadata": {"name": "copy-000000"}, "data": {"text": "x" * 1000}})
    plane.stop()
    add_config_maps(store)
    yield from measure_start(store)
    store.stop()


def main():
    create_certificates()
    create_credentials()
    kinds = os.environ.get("STORES", "etcd revgate").split()
    results = [dict(measure(kind)) for kind in kinds]
    print("| |", " | ".join(kinds), "| ratio |\n" + "| --- " * (len(kinds) + 2) + "|")
    for name in results[0]:
        figures = [result[name] for result in results]
        print(f"| {name} |", " | ".join(f"{figure:,.1f}" for figure in figures), f"| {figures[-1] / figures[0]:.2f} |")


if __name__ == "__main__":
    main()
