"""Sends the load of a large Kubernetes cluster to revgate or etcd. Needs Go, root and cgroup v1.

The programs take turns. The table has the median of each figure, and its range. A program whose name begins with `etcd`
is started as etcd.
"""

import argparse
import statistics
import sys
from collections import defaultdict
from pathlib import Path

from disks.volume import workshop

from control_plane import limits, load, operations

LIMITS = [limits.cpu, limits.volume, limits.encrypted, limits.network, limits.large]
PARTS = {part.__name__: part for part in (*LIMITS, operations.operations, operations.upgrade)}


def number(value: float) -> str:
    return f"{value:,.0f}" if value >= 100 else f"{value:.3g}"


def cell(values: list[float]) -> str:
    spread = f" ({number(min(values))} to {number(max(values))})" if min(values) < max(values) else ""
    return number(statistics.median(values)) + spread


def main() -> None:
    parser = argparse.ArgumentParser("benches/run control_plane", description=__doc__)
    parser.add_argument("programs", nargs="+", metavar="PROGRAM")
    parser.add_argument("--parts", default=",".join(part.__name__ for part in LIMITS), help=f"of {', '.join(PARTS)}")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--seconds", type=int, default=30, help="of each load")
    parser.add_argument("--gigabytes", type=float, default=10, help="of pods, for `large` and `operations`")
    parser.add_argument("--older", help="the previous release, for `upgrade`")
    options = parser.parse_args()
    parts, names = options.parts.split(","), [Path(program).name for program in options.programs]
    if unknown := set(parts) - set(PARTS):
        parser.error(f"unknown parts: {', '.join(sorted(unknown))}")
    if "upgrade" in parts and not options.older:
        parser.error("the part `upgrade` needs --older")
    print(f"| part | figure | {' | '.join(names)} |\n|{' --- |' * (2 + len(names))}")
    with workshop() as root:
        for part in parts:
            rows: dict[str, list[list[float]]] = defaultdict(lambda: [[] for _ in names])
            for _ in range(options.rounds):
                for column, (name, program) in enumerate(zip(names, options.programs, strict=True)):
                    command = [program, *([] if name.startswith("etcd") else ["serve"]), *load.FLAGS]
                    for figure, value in PARTS[part](root, command, options):
                        print(f"{part}, {name}, {figure}: {number(value)}", file=sys.stderr)
                        rows[figure][column].append(value)
            for figure, columns in rows.items():
                print(f"| {part} | {figure} | {' | '.join(map(cell, columns))} |", flush=True)


if __name__ == "__main__":
    main()
