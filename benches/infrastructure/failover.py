"""Measures the pause of writes after a kill of the leader, on a busy host: benches/run failover REVGATE...

Each program runs three members. The programs take turns, beside processes that only use the processor.
"""

import argparse
import contextlib
import random
import statistics
import subprocess
import tempfile
import time
from pathlib import Path
from typing import Any

from kit.client import RequestFailed, fetch_json
from kit.launcher import Member, form_cluster


def call(member: Member, path: str, body: object) -> Any:
    """Returns None if the call fails, or takes long. A forwarded write can wait for the former leader."""
    with contextlib.suppress(RequestFailed):
        return fetch_json(f"{member.url}/v3/{path}", "POST", body, seconds=0.1)


def put(member: Member) -> bool:
    return bool(call(member, "kv/put", {"key": "YQ=="}))


def leads(member: Member) -> bool:
    status = call(member, "maintenance/status", {})
    return bool(status and status.get("leader") == status["header"]["member_id"])


def pause_ms(members: list[Member], chance: random.Random) -> float:
    while not (leaders := [member for member in members if leads(member)]):
        time.sleep(0.05)
    follower = chance.choice([member for member in members if member is not leaders[0]])
    # The kill comes at any point between two heartbeats.
    end = time.monotonic() + chance.uniform(0.3, 0.4)
    while time.monotonic() < end:
        put(follower)
    began = time.monotonic()
    leaders[0].kill()
    follower.wait_ready(lambda: put(follower))
    took = time.monotonic() - began
    leaders[0].start().wait_ready(leaders[0].is_ready)
    return 1_000 * took


def main() -> None:
    parser = argparse.ArgumentParser("benches/run failover", description=__doc__)
    parser.add_argument("programs", nargs="+")
    parser.add_argument("--kills", type=int, default=50)
    parser.add_argument("--busy-loops", type=int, default=4)
    options, chance = parser.parse_args(), random.Random(1)
    with tempfile.TemporaryDirectory() as directory, contextlib.ExitStack() as stack:
        clusters = []
        for number, program in enumerate(options.programs):
            Path(directory, str(number)).mkdir()
            members = [Member([program, "serve"], f"{directory}/{number}/m{place}") for place in range(3)]
            form_cluster([stack.enter_context(contextlib.closing(member)) for member in members])
            clusters.append([member.wait_ready(member.is_ready) for member in [each.start() for each in members]])
        for _ in range(options.busy_loops):
            stack.callback(stack.enter_context(subprocess.Popen(["sh", "-c", "while :; do :; done"])).kill)
        rounds = [[pause_ms(members, chance) for members in clusters] for _ in range(options.kills)]
    for program, pauses in zip(options.programs, zip(*rounds, strict=True), strict=True):
        median, p90 = statistics.median(pauses), statistics.quantiles(pauses, n=10)[-1]
        slow = sum(pause >= 1_000 for pause in pauses)
        print(f"{program}: median {median:.0f} ms, p90 {p90:.0f} ms, {slow} of {len(pauses)} over 1 s")


if __name__ == "__main__":
    main()
