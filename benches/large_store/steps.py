"""Measures the memory of an idle member, reads of cold data, and the maintenance of a large cluster.

    benches/run large_store idle OLDER_BUILD target/dist/revgate --etcd "$(.ci/fetch-etcd)"
    benches/run large_store cold OLDER_BUILD target/dist/revgate
    benches/run large_store tasks target/dist/revgate

Ratios compare with the first server in the same round. The data is in TMPDIR, which must be on a disk.
"""

import argparse
import os
import signal
import statistics
import tempfile
import time
from pathlib import Path

from features.follow import Table

from large_store import cold, tasks
from large_store.members import cluster, memory_mib


def idle(options: argparse.Namespace, work: Path) -> None:
    commands = {"etcd": [options.etcd]} if options.etcd else {}
    commands |= {build: [build, "serve"] for build in options.builds}
    table = Table("anonymous MiB", "resident MiB")
    for _ in range(options.rounds):
        for case, size in (("single member", 1), ("mean of three members", 3)):
            for name, command in commands.items():
                with cluster(command, size, work) as members:
                    time.sleep(options.seconds)
                    sizes = ([memory_mib(member, kind) for member in members] for kind in ("RssAnon", "VmRSS"))
                    table.add(case, name, *map(statistics.mean, sizes))
                    for member in members:
                        member.assert_running()
    table.print()


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        "benches/run large_store", description=__doc__, formatter_class=argparse.RawTextHelpFormatter
    )
    steps = parser.add_subparsers(dest="step", required=True)

    step = steps.add_parser("idle", help="memory of an empty member without clients")
    step.set_defaults(run=idle)
    step.add_argument("builds", nargs="+")
    step.add_argument("--etcd")
    step.add_argument("--rounds", type=int, default=3)
    step.add_argument("--seconds", type=float, default=10, help="idle time before the measurement")

    step = steps.add_parser("cold", help="reads with a tenth of the data file in the page cache")
    step.set_defaults(run=cold.run)
    step.add_argument("builds", nargs="+", help="the first build writes the data")
    step.add_argument("--gigabytes", type=float, default=1.5, help="size of the values")
    step.add_argument("--rounds", type=int, default=3)
    step.add_argument("--seconds", type=float, default=5, help="length of each measurement")
    step.add_argument("--no-cgroup", action="store_true", help="evict pages even if a memory cgroup is available")

    step = steps.add_parser("tasks", help="maintenance of three members under load")
    step.set_defaults(run=tasks.run)
    step.add_argument("build")
    step.add_argument("--gigabytes", type=float, default=32, help="size of the values")
    step.add_argument("--rate", type=float, default=400, help="requests per second, of which a quarter are puts")
    step.add_argument("--logs", type=Path, help="directory that keeps the logs of the members")

    options = parser.parse_args()
    for name, least in (("gigabytes", 0.01), ("rounds", 1), ("seconds", 0.1), ("rate", 1)):
        if getattr(options, name, least) < least:
            parser.error(f"--{name} must be at least {least}")
    return options


def main() -> None:
    options = parse_options()
    # Without a handler, SIGTERM would leave the servers, their data and the cgroup behind.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    print(f"{options.step}, starting at a load average of {os.getloadavg()[0]:.1f}\n", flush=True)
    with tempfile.TemporaryDirectory(prefix="large-store-") as work:
        options.run(options, Path(work))


if __name__ == "__main__":
    main()
