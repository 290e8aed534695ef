"""Checks that the README repeats the ratios of benches/BENCHMARKS.md, including the unfavorable ones of a cluster.

With --write, copies the ratios after a new run.
"""

import sys

from pages import ROOT

CATCH_UP = ("cluster-snapshot", "catch-up s")
# Each line of the README's table, with its row and value in the benchmarks.
SOURCES = {
    "puts per second over HTTP, 1 client": ("put-1", "requests/s"),
    "puts per second over HTTP, 64 clients": ("put-64", "requests/s"),
    "gets per second over HTTP, 64 clients": ("get", "requests/s"),
    "CPU time per put over HTTP, 64 clients": ("put-64", "CPU µs/request"),
    "puts per second over gRPC, 64 clients": ("grpc", "put requests/s"),
    "events per second to 1,000 watches over gRPC": ("grpc-k8s", "watch requests/s"),
    "resident memory with 1,000,000 keys": ("memory", "resident MiB"),
    "puts per second to the leader over HTTP, 64 clients": ("cluster", "put-64 requests/s"),
    "gets per second over gRPC, 64 clients": ("grpc-k8s", "cluster-get-64 requests/s"),
    "gets per second over gRPC and TLS, 64 clients": ("grpc-k8s-tls", "cluster-get-64 requests/s"),
    "4 KiB puts per second over gRPC, 64 clients (**the weakest load**)": ("grpc-k8s", "cluster-put-4k requests/s"),
    "4 KiB puts per second over gRPC and TLS, 64 clients": ("grpc-k8s-tls", "cluster-put-4k requests/s"),
    "puts per second over gRPC, 1 client": ("grpc-k8s", "cluster-put-1 requests/s"),
    "pause of writes after a crash of the leader": ("cluster", "pause after SIGKILL ms"),
    "time for a follower to catch up on 1.1 GB (**slower than etcd**)": CATCH_UP,
}


def table_rows(text):
    return [[cell.strip() for cell in line.split("|")[1:-1]] for line in text.splitlines() if line.startswith("|")]


def read_ratios():
    return {tuple(row[:2]): row[4] for row in table_rows((ROOT / "benches/BENCHMARKS.md").read_text()) if row[4:]}


def is_cluster_rate(row, value):
    return value.endswith("requests/s") and (row == "cluster" or value.startswith("cluster-"))


def selection_errors(sources, ratios):
    """Returns an error if the weakest load of a cluster or the catch-up is missing, or has a wrong label."""
    names = {source: name for name, source in sources.items()}
    rates = {source: float(ratio) for source, ratio in ratios.items() if is_cluster_rate(*source)}
    weakest = min(rates, key=rates.get)
    if "weakest" not in names.get(weakest, ""):
        yield f"README.md must show {weakest}, and call it the weakest load of a cluster"
    if CATCH_UP not in names:
        yield f"README.md must show {CATCH_UP}"
    elif ("slower" in names[CATCH_UP]) != (float(ratios[CATCH_UP]) > 1):
        yield "README.md must call the catch-up slower exactly if its ratio is above 1"


def main():
    ratios = read_ratios()
    readme = ROOT / "README.md"
    old = new = readme.read_text()
    shown = {row[0]: row[1] for row in table_rows(old) if row[-1].endswith("×")}
    if shown.keys() != SOURCES.keys():
        sys.exit(f"README.md and SOURCES differ in these lines: {shown.keys() ^ SOURCES.keys()}")
    if errors := list(selection_errors(SOURCES, ratios)):
        sys.exit("\n".join(errors))
    for name, source in SOURCES.items():
        new = new.replace(f"| {name} | {shown[name]} |", f"| {name} | {ratios[source]}× |")
    if sys.argv[1:] == ["--write"]:
        readme.write_text(new)
    elif new != old:
        sys.exit("README.md contradicts benches/BENCHMARKS.md; run `python3 tests/docs/figures.py --write`")


if __name__ == "__main__":
    main()
