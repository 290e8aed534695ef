"""Compares puts with an idempotency key to plain puts, at the highest rate.

Needs `wrk`, and root for a memory limit. Both loads run at the same time, each with its member on a core of its own.
"""

import argparse
import contextlib
import os
import re
import subprocess
import tempfile
import time
import urllib.request
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import NamedTuple

from kit.cgroup import MemoryGroup
from kit.launcher import Member

from features.leases import CLIENTS, KEYS, anonymous_kib

SAMPLE_SECONDS = 2
# Both loads send a header of the same length, so that they cost the client the same.
SCRIPT = """
local count, value = 0, string.rep("v", 100)
function request()
  count = count + 1
  return "PUT /kv/status/" .. count %% %d .. "%s HTTP/1.1\\r\\nHost: localhost\\r\\nContent-Length: 100\\r\\n"
    .. "%s: 6f9619ff-8b86-d011-b42d-" .. count .. "\\r\\n\\r\\n" .. value
end
function done(all) print("result", all.requests, all.duration, all.errors.status, all.errors.timeout) end
"""


class Figures(NamedTuple):
    puts_per_second: float
    cpu_micros: float
    memory_mib: float
    table_mib: float
    refused: int


def table_mib(member: Member) -> float:
    with urllib.request.urlopen(f"{member.url}/metrics") as response:
        found = re.search(
            rb'revgate_limit_used\{limit="idempotency_bytes"\} (\d+)', response.read()
        )
    return int(found[1]) / 2**20 if found else 0


def measure(options: argparse.Namespace, core: int, has_key: bool) -> Figures:
    with contextlib.ExitStack() as stack:
        work, launcher = (
            Path(stack.enter_context(tempfile.TemporaryDirectory())),
            ["taskset", "-c", str(core)],
        )
        load = [
            *launcher,
            "wrk",
            "-t1",
            f"-c{CLIENTS}",
            f"-d{options.seconds}s",
            "--timeout=10s",
            "-s",
            "load.lua",
        ]
        if options.memory_mib:
            group = stack.enter_context(contextlib.closing(MemoryGroup()))
            group.set_limit(options.memory_mib << 20)
            launcher = [*group.launcher(), *launcher]
        member = stack.enter_context(
            contextlib.closing(
                Member([*launcher, options.revgate, "serve"], work / "data")
            )
        )
        member.start().wait_ready(member.is_ready)
        parts = (
            (f"?idempotency_ttl={options.ttl}", "Idempotency-Key")
            if has_key
            else ("", "Unrelated-Field")
        )
        (work / "load.lua").write_text(SCRIPT % (KEYS, *parts))
        before, memory, table = member.cpu_seconds(), 0.0, 0.0
        wrk = stack.enter_context(
            subprocess.Popen(
                [*load, member.url], cwd=work, stdout=subprocess.PIPE, text=True
            )
        )
        while wrk.poll() is None:
            time.sleep(SAMPLE_SECONDS)
            memory, table = (
                max(memory, anonymous_kib(member) / 1024),
                max(table, table_mib(member)),
            )
            # This fails if a full table refuses a put without a key.
            urllib.request.urlopen(
                urllib.request.Request(f"{member.url}/kv/plain", b"", method="PUT")
            ).close()
        requests, micros, refused, timeouts = map(
            int, wrk.communicate()[0].split("result")[1].split()
        )
        assert not timeouts, f"{timeouts} requests have timed out"
        puts = requests - refused
        return Figures(
            puts / micros * 1e6,
            (member.cpu_seconds() - before) / puts * 1e6,
            memory,
            table,
            refused,
        )


def main() -> None:
    parser = argparse.ArgumentParser("benches/run idempotency", description=__doc__)
    parser.add_argument("revgate", type=os.path.abspath)
    parser.add_argument("--seconds", type=int, default=900)
    parser.add_argument("--ttl", default="30s", help="the life of each key")
    parser.add_argument("--memory-mib", type=int)
    options = parser.parse_args()
    with ThreadPoolExecutor() as pool:
        cores = sorted(os.sched_getaffinity(0))[:2]
        plain, keyed = pool.map(measure, [options, options], cores, [False, True])
    for name, figures in (("without a key", plain), ("with a key", keyed)):
        print(
            f"{name}: {figures.puts_per_second:.0f}/s, {figures.cpu_micros:.2f} us, {figures.memory_mib:.0f} MiB, "
            f"table {figures.table_mib:.1f} MiB, {figures.refused} refused"
        )
    rate, cpu = (
        keyed.puts_per_second / plain.puts_per_second,
        keyed.cpu_micros / plain.cpu_micros,
    )
    print(f"with / without: rate {rate:.2f}, CPU {cpu:.2f}")


if __name__ == "__main__":
    main()
