"""Checks that the README repeats the ratios of benches/BENCHMARKS.md, including the weakest one.

With --write, copies the ratios after a new run.
"""

import sys

from pages import ROOT

# Each line of the README's table, with its row and value in the benchmarks.
SOURCES = {
    "puts per second over HTTP, 64 clients": ("put-64", "requests/s"),
    "events per second to 1,000 WebSockets on `/v3/watch`": ("fan-out", "deliveries/s"),
    "4 KiB puts per second over gRPC, three members (the weakest cluster load)": (
        "grpc-k8s",
        "cluster-put-4k requests/s",
    ),
    "resident memory with 1,000,000 keys": ("memory", "resident MiB"),
    "events per second to 1,000 gRPC watches (**the weakest result**)": ("grpc-k8s", "watch requests/s"),
}


def table_rows(text):
    return [[cell.strip() for cell in line.split("|")[1:-1]] for line in text.splitlines() if line.startswith("|")]


def read_ratios():
    return {tuple(row[:2]): row[4] for row in table_rows((ROOT / "benches/BENCHMARKS.md").read_text()) if row[4:]}


def is_cluster_rate(row, value):
    return value.endswith("requests/s") and (row == "cluster" or value.startswith("cluster-"))


def selection_errors(sources, ratios):
    """Returns an error if the weakest result or the weakest load of a cluster is missing, or has a wrong label."""
    names = {source: name for name, source in sources.items()}
    # More is better for a rate, and less for every other value.
    gains = {
        source: float(ratio) ** (1 if source[1].endswith("/s") else -1)
        for source, ratio in ratios.items()
        if ratio[0].isdigit()
    }
    cluster = [source for source in gains if is_cluster_rate(*source)]
    for label, candidates in (("the weakest result", gains), ("the weakest cluster load", cluster)):
        weakest = min(candidates, key=gains.get)
        if label not in names.get(weakest, ""):
            yield f"README.md must show {weakest}, and call it {label}"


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
