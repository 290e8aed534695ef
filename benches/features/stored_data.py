"""Compares builds on data that they read from the file: puts, gets, lists, and the size of the data.

    benches/run stored_data OLDER_BUILD target/release/revgate

The client is etcd's `benchmark` tool; see `benches/run grpc --help`.
Each round uses new stores, and changes the order of the builds.
"""

import argparse
import contextlib
import json
import re
import subprocess
import tempfile

from kit.launcher import Member

from features.follow import Table, cpu_seconds
from features.usage import call

KEYS = 40_000
CLIENTS = ["--clients=64", "--conns=8"]
PUTS = ["put", "--key-size=32", "--val-size=256", f"--key-space-size={KEYS}", "--sequential-keys", *CLIENTS]
# Arguments of the tool, and the number of requests.
READS = {"get": (["range", "key", *CLIENTS], KEYS), "list": (["range", "\x01", "\U0010ffff"], 30)}


def load(tool: str, member: Member, arguments: list[str], requests: int) -> tuple[float, float]:
    """Returns requests per second, and the server's CPU time per request in µs."""
    before = cpu_seconds(member)
    command = [tool, *arguments, f"--total={requests}", f"--endpoints={member.url}"]
    report = subprocess.run(command, capture_output=True, text=True, check=True).stdout
    rate = re.search(r"Requests/sec:\s+(\S+)", report)
    assert rate and "Error distribution" not in report, report
    return float(rate[1]), (cpu_seconds(member) - before) / requests * 1e6


def main() -> None:
    parser = argparse.ArgumentParser(
        "benches/run stored_data", description=__doc__, formatter_class=argparse.RawTextHelpFormatter
    )
    parser.add_argument("builds", nargs="+")
    parser.add_argument("--tool", default="target/ci/bin/benchmark")
    parser.add_argument("--rounds", type=int, default=10)
    options = parser.parse_args()
    speed, cpu, size = Table("requests/s"), Table("server's CPU µs/request"), Table("KB in use")
    for _ in range(options.rounds):
        with tempfile.TemporaryDirectory() as work, contextlib.ExitStack() as stack:
            members = {}
            for number, build in enumerate(options.builds):
                member = Member([build, "serve"], f"{work}/{number}", has_peers=False)
                members[build] = stack.enter_context(contextlib.closing(member)).start().wait_ready(member.is_ready)
                call(member, "PUT", "/kv/key", "v" * 254)
            for case, (arguments, requests) in {"put": (PUTS, KEYS), **READS}.items():
                for build, member in members.items():
                    rate, micros = load(options.tool, member, arguments, requests)
                    speed.add(case, build, rate)
                    cpu.add(case, build, micros)
                    if case == "put":
                        # Only a restart removes the newest values from the memory.
                        member.stop()
                        member.start().wait_ready(member.is_ready)
                        status = json.loads(call(member, "POST", "/v3/maintenance/status"))
                        size.add("data file", build, int(status["dbSizeInUse"]) / 1e3)
        options.builds.reverse()
    for table in speed, cpu, size:
        table.print()


if __name__ == "__main__":
    main()
