"""Compares programs of revgate with etcd on the path that Kubernetes uses. Needs Go, root and iproute2.

The programs take turns, in an order that changes from round to round. A cell has the median and the range of the
rounds. A ratio compares a program with etcd in the same round, and is above 1 if the program is better.
"""

import argparse
import contextlib
import shutil
import statistics
import sys
from collections import defaultdict
from pathlib import Path

from control_plane import load
from control_plane.compare import cell, number
from disks.volume import workshop

from kubernetes_path import setups
from kubernetes_path.setups import SETUPS, Program, Row, Run, Setup


def measure(setup: Setup, run: Run, programs: list[Program], rounds: int) -> dict[Row, list[list[float]]]:
    """Returns the figures of each row, by program and round."""
    figures: dict[Row, list[list[float]]] = defaultdict(lambda: [[] for _ in programs])
    with contextlib.ExitStack() as stack:
        measurements = [stack.enter_context(setup.prepare(program, run)) for program in programs]
        for first in range(rounds):
            for turn in range(len(programs)):
                column = (first + turn) % len(programs)
                for row, value in measurements[column]():
                    print(f"{row.name}, {programs[column].path}, {row.title}: {number(value)}", file=sys.stderr)
                    figures[row][column].append(value)
    return figures


def ratio_cell(row: Row, values: list[float], of_etcd: list[float]) -> str:
    pairs = zip(values, of_etcd, strict=True)
    ratios = [theirs / ours if row.is_cost else ours / theirs for ours, theirs in pairs]
    spread = f" ({min(ratios):.2f} to {max(ratios):.2f})" if len(ratios) > 1 else ""
    return f"{statistics.median(ratios):.2f}{spread}"


def print_line(*cells: str) -> None:
    print(f"| {' | '.join(cells)} |", flush=True)


def parse_options() -> argparse.Namespace:
    names = list(dict.fromkeys(row.name for setup in SETUPS for row in setup.rows))
    parser = argparse.ArgumentParser("benches/run kubernetes_path", description=__doc__)
    parser.add_argument("programs", nargs="+", metavar="PROGRAM")
    parser.add_argument("--etcd", required=True)
    parser.add_argument("--rows", type=lambda text: text.split(","), default=names, help=f"of {', '.join(names)}")
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--seconds", type=int, default=2, help="of each load; twice as many on 500 IOPS")
    parser.add_argument("--gigabytes", type=float, default=1, help="of pods, for a new member")
    options = parser.parse_args()
    if unknown := set(options.rows) - set(names):
        parser.error(f"unknown rows: {', '.join(sorted(unknown))}")
    if min(options.rounds, options.seconds, options.gigabytes) <= 0:
        parser.error("--rounds, --seconds and --gigabytes must be positive")
    if missing := [path for path in (*options.programs, options.etcd) if not shutil.which(path)]:
        parser.error(f"not a program: {', '.join(missing)}")
    return options


def main() -> None:
    options = parse_options()
    programs = [Program(options.etcd, is_etcd=True), *(Program(path, is_etcd=False) for path in options.programs)]
    # The build may need the real network.
    load.program()
    setups.enter_private_network()
    columns = [title for path in options.programs for title in (Path(path).name, "× etcd")]
    print_line("row", "figure", "etcd", *columns)
    print_line(*["---"] * (3 + len(columns)))
    with workshop() as root:
        for setup in SETUPS:
            if not (rows := [row for row in setup.rows if row.name in options.rows]):
                continue
            run = Run(root, rows, options.seconds, options.gigabytes)
            for row, (of_etcd, *others) in measure(setup, run, programs, options.rounds).items():
                cells = [text for values in others for text in (cell(values), ratio_cell(row, values, of_etcd))]
                print_line(f"`{row.name}`", row.title, cell(of_etcd), *cells)
    if any(name.startswith("distant") for name in options.rows):
        wanted_ms, measured_ms = 1_000 * setups.ROUND_TRIP_SECONDS, 1_000 * setups.proxy_round_trip_seconds()
        print(f"\nWith its own cost, the proxy for {wanted_ms:g} ms has a round trip of {measured_ms:.2f} ms.")


if __name__ == "__main__":
    main()
