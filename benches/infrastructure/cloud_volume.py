"""Compares revgate with etcd on a model of a cloud volume: benches/run cloud_volume REVGATE ETCD. Needs root.

The third server is etcd with the commit interval of revgate. The servers take turns, on new ext4 file systems.
"""

import argparse
import contextlib
import random
import statistics
import tempfile
import time
from collections import defaultdict
from collections.abc import Iterator
from pathlib import Path

from disks.stores import Load, Server, servers, start
from disks.volume import Volume, workshop

Figures = Iterator[tuple[str, float]]
KEYS = 20_000


@contextlib.contextmanager
def cpu_limit(cores: float) -> Iterator[list[str]]:
    """Yields the start of a command line that runs a program in a new cgroup of version 1."""
    groups = (line.split(":") for line in Path("/proc/self/cgroup").read_text().splitlines())
    [own] = [path for _, controllers, path in groups if "cpu" in controllers.split(",")]
    group = Path(tempfile.mkdtemp(prefix="volumes-", dir=f"/sys/fs/cgroup/cpu{own}"))
    try:
        (group / "cpu.cfs_quota_us").write_text(str(int(cores * 100_000)))
        yield ["sh", "-c", 'echo $$ >"$0/cgroup.procs" && exec "$@"', str(group)]
    finally:
        group.rmdir()


@contextlib.contextmanager
def unlimited(members: list[Server], speed: str) -> Iterator[None]:
    """Lets the volumes run freely during a set-up, and until the members have written its data."""
    for member in members:
        member.volume.set_speed("free")
    yield
    time.sleep(1.5)
    for member in members:
        member.volume.counts()
        member.volume.set_speed(speed)


def puts(members: list[Server], options: argparse.Namespace) -> Figures:
    leader = members[0]
    with unlimited(members, options.speed):
        # The log reaches segments of the full size.
        Load(leader, 12_000, clients=128, total=5_000).finish()
    for name, size, clients in ("1 client", 256, 1), ("64 clients, 256 B", 256, 64), ("64 clients, 4 KB", 4_096, 64):
        began, load = time.monotonic(), Load(leader, size, clients=clients).finish(options.seconds)
        yield f"puts a second, {name}", len(load.done) / (time.monotonic() - began)
        yield f"p99 in ms, {name}", load.p99_ms()
        with unlimited(members, options.speed):
            pass


def costs(members: list[Server], options: argparse.Namespace) -> Figures:
    member = members[0]
    with unlimited(members, options.speed):
        Load(member, 12_000, clients=128, total=8_000).finish()
    before, load = member.volume.counts(), Load(member, 1_000, rate=20).finish(3 * options.seconds)
    time.sleep(1.5)
    yield "KB written for a put of 1 KB, at 20 a second", (member.volume.counts() - before)["written"] / 1e3 / load.sent
    member.stop()
    before = member.volume.counts()
    Load(member.start().wait(), 1_000, clients=1, total=1).finish()
    time.sleep(3)
    yield "MB written by a restart", (member.volume.counts() - before)["written"] / 1e6


def upkeep(members: list[Server], options: argparse.Namespace) -> Figures:
    """Compacts keys that were updated at random, and 75 MB of history of a few busy keys."""
    leader, chance = members[0], random.Random(1)

    def any_key(_: int) -> str:
        return f"k/{chance.randrange(KEYS)}"

    with unlimited(members, options.speed):
        Load(leader, 1_500, clients=256, total=KEYS, key="k/{}".format).finish()
        for _ in range(2):
            Load(leader, 1_500, clients=256, total=5_000, key=any_key).finish()
            leader.compact_all()
        Load(leader, 15_000, clients=64, total=5_000, key=lambda number: f"busy/{number % 50}").finish()
        Load(leader, 1_500, clients=256, total=5_000, key=any_key).finish()
    load = Load(leader, 1_000, rate=50, key=any_key)
    time.sleep(options.seconds)
    began = time.monotonic()
    leader.compact_all()
    ended = time.monotonic()
    load.finish(2 * options.seconds)
    yield "p99 in ms before a compaction", load.p99_ms(0, began - 0.5)
    yield "p99 in ms during it", load.p99_ms(began, ended)
    yield "p99 in ms after it, while revgate shrinks its file", load.p99_ms(ended)
    yield "seconds of the compaction", ended - began


PARTS = {part.__name__: part for part in (costs, puts, upkeep)}


def measure(root: Path, command: list[str], part: str, options: argparse.Namespace) -> Figures:
    with contextlib.ExitStack() as stack:
        limits = [stack.enter_context(cpu_limit(options.cores)) if options.cores else [] for _ in range(options.size)]
        members = stack.enter_context(servers([limit + command for limit in limits], lambda: Volume(root)))
        start(members)
        yield from PARTS[part](sorted(members, key=Server.is_leader, reverse=True), options)


def main() -> None:
    parser = argparse.ArgumentParser("benches/run cloud_volume", description=__doc__)
    parser.add_argument("revgate")
    parser.add_argument("etcd")
    parser.add_argument("--parts", default=",".join(PARTS))
    parser.add_argument("--speed", default="500", help="requests per second: 500 or 3000")
    parser.add_argument("--size", type=int, default=1, help="number of members")
    parser.add_argument("--cores", type=float, help="limit for each member")
    parser.add_argument("--seconds", type=float, default=4)
    parser.add_argument("--rounds", type=int, default=3)
    options = parser.parse_args()
    commands = [[options.revgate, "serve"], [options.etcd], [options.etcd, "--backend-batch-interval=1s"]]
    print("| | revgate | etcd | etcd, 1 s | revgate / etcd |\n| --- | --- | --- | --- | --- |")
    with workshop() as root:
        for part in options.parts.split(","):
            rows: dict[str, list[list[float]]] = defaultdict(lambda: [[] for _ in commands])
            for _ in range(options.rounds):
                for column, command in enumerate(commands):
                    for name, value in measure(root, command, part, options):
                        rows[name][column].append(value)
            for name, columns in rows.items():
                ratios = [ours / theirs for ours, theirs in zip(columns[0], columns[1], strict=True)]
                medians = " | ".join(f"{it:,.{0 if it >= 100 else 1}f}" for it in map(statistics.median, columns))
                spread = f" ({min(ratios):.2f} to {max(ratios):.2f})" if options.rounds > 1 else ""
                print(f"| {name} | {medians} | {statistics.median(ratios):.2f}{spread} |", flush=True)


if __name__ == "__main__":
    main()
