"""Checks that the README repeats the ratios of benches/BENCHMARKS.md. With --write, copies them after a new run."""

import sys

from pages import ROOT

# Each line of the README's table, with its row and value in the benchmarks.
SOURCES = {
    "puts per second over HTTP, 1 client": ("put-1", "requests/s"),
    "puts per second over HTTP, 64 clients": ("put-64", "requests/s"),
    "gets per second over HTTP, 64 clients": ("get", "requests/s"),
    "CPU time per put over HTTP, 64 clients": ("put-64", "CPU µs/request"),
    "puts per second over gRPC, 64 clients": ("grpc", "put requests/s"),
    "puts per second over HTTP, 64 clients, three members": ("cluster", "put-64 requests/s"),
    "gets per second over gRPC and TLS, 64 clients, three members": ("grpc-k8s-tls", "cluster-get-64 requests/s"),
    "4 KiB puts per second over gRPC and TLS, 64 clients, three members": ("grpc-k8s-tls", "cluster-put-4k requests/s"),
    "resident memory with 1,000,000 keys": ("memory", "resident MiB"),
}


def table_rows(text):
    return [[cell.strip() for cell in line.split("|")[1:-1]] for line in text.splitlines() if line.startswith("|")]


def main():
    ratios = {tuple(row[:2]): row[4] for row in table_rows((ROOT / "benches/BENCHMARKS.md").read_text()) if row[4:]}
    readme = ROOT / "README.md"
    old = new = readme.read_text()
    shown = {row[0]: row[1] for row in table_rows(old) if row[-1].endswith("×")}
    if shown.keys() != SOURCES.keys():
        sys.exit(f"README.md and SOURCES differ in these lines: {shown.keys() ^ SOURCES.keys()}")
    for name, source in SOURCES.items():
        new = new.replace(f"| {name} | {shown[name]} |", f"| {name} | {ratios[source]}× |")
    if sys.argv[1:] == ["--write"]:
        readme.write_text(new)
    elif new != old:
        sys.exit("README.md contradicts benches/BENCHMARKS.md; run `python3 tests/docs/figures.py --write`")


if __name__ == "__main__":
    main()
