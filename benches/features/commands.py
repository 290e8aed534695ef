"""Measures the wall time and the server's CPU time of commands that read a large folder, many leases or many locks.

    benches/run commands target/release/revgate
    benches/run commands target/release/revgate --client PREVIOUS_RELEASE

Each figure is the median of the rounds. Needs `curl`.
"""

import argparse
import statistics
import subprocess
import tempfile
import time
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from itertools import batched
from typing import NamedTuple

from kit.client import Client, Json, put_op
from kit.launcher import Member

from features.watchers import PUTS_PER_TXN, cpu_seconds, new_member

VALUE = "v" * 100
GRANTS_AT_A_TIME = 16


class Row(NamedTuple):
    """A command, and the number of lines that it must print."""

    name: str
    command: list[str]
    lines: int


def write(client: Client, puts: Sequence[Json]) -> int:
    """Returns the revision of the last put."""
    return max(client.txn(*batch) for batch in batched(puts, PUTS_PER_TXN, strict=False))


def measure(member: Member, row: Row) -> tuple[float, float]:
    """Returns the wall time and the member's CPU time, in seconds."""
    wall_seconds = 0.0
    with tempfile.TemporaryFile() as output:

        def run() -> None:
            nonlocal wall_seconds
            began = time.monotonic()
            subprocess.run(row.command, stdout=output, check=True)
            wall_seconds = time.monotonic() - began

        member_seconds = cpu_seconds(member, run)
        output.seek(0)
        lines = sum(1 for _ in output)
    assert lines == row.lines, f"{row.name} has printed {lines} lines instead of {row.lines}"
    return wall_seconds, member_seconds


def report(member: Member, rows: Sequence[Row], rounds: int) -> None:
    results = [[measure(member, row) for row in rows] for _ in range(rounds)]
    for row, samples in zip(rows, zip(*results, strict=True), strict=True):
        wall_ms, cpu_ms = (1000 * statistics.median(figure) for figure in zip(*samples, strict=True))
        print(f"| {row.name} | {wall_ms:,.0f} | {cpu_ms:,.0f} |", flush=True)


def folder_rows(member: Member, program: str, keys: int) -> list[Row]:
    client, endpoint = Client(member.port), f"--endpoint={member.url}"
    revision = write(client, [put_op(f"app/{n:08}", VALUE) for n in range(keys)])
    client.put(f"app/{0:08}", "changed")
    download = ["curl", "-fsS", "--noproxy", "*", f"{member.url}/kv/app/?as=ndjson"]
    return [
        Row(f"`?as=ndjson`, {keys:,} keys", download, keys + 1),
        Row("`export`", [program, "export", "app/", endpoint], keys),
        Row("`diff`, which reads two revisions", [program, "diff", "app/", f"--revision={revision}", endpoint], 3),
        Row("`ls -l`", [program, "ls", "-l", "app/", endpoint], keys),
    ]


def lease_rows(member: Member, program: str, count: int) -> list[Row]:
    client, endpoint = Client(member.port), f"--endpoint={member.url}"
    with ThreadPoolExecutor(GRANTS_AT_A_TIME) as pool:
        leases = list(pool.map(lambda _: client.grant(), range(count)))
    write(client, [put_op(f"locks/{n}/{lease:x}", "holder", lease=str(lease)) for n, lease in enumerate(leases)])
    return [
        Row(f"`lease ls`, {count:,} leases", [program, "lease", "ls", endpoint], count),
        Row(f"`locks`, {count:,} locks", [program, "locks", endpoint], count),
    ]


def main() -> None:
    parser = argparse.ArgumentParser(
        "benches/run commands", description=__doc__, formatter_class=argparse.RawTextHelpFormatter
    )
    parser.add_argument("revgate")
    parser.add_argument("--client", help="the program for the commands, if it is not that of the server")
    parser.add_argument("--keys", type=int, default=100_000)
    parser.add_argument("--leases", type=int, default=10_000)
    parser.add_argument("--rounds", type=int, default=5)
    options = parser.parse_args()
    print("| command | wall time, ms | CPU time of the server, ms |\n| --- | --- | --- |")
    for rows, count in [(folder_rows, options.keys), (lease_rows, options.leases)]:
        with new_member(options.revgate, "serve") as member:
            report(member, rows(member, options.client or options.revgate, count), options.rounds)


if __name__ == "__main__":
    main()
