"""Clients add to one counter through a faulty proxy, while members are killed and paused. Each write must count once.

A driver is a program with the arguments ENDPOINTS CLIENTS OPERATIONS. Its clients alternate between an addition to
`ledger/total`, and a transaction that also puts `ledger/last/CLIENT`. After an unknown outcome, a client goes on with
the same key. The driver prints each sum that a client has got on a line of its own.
"""

import asyncio
import contextlib
import http.client
import json
import os
import random
import resource
import signal
import sys
import time
from collections import Counter
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

import pytest
from faulty_proxy import FAULTS, FaultyProxy
from kit.client import fetch_json, send, until
from kit.launcher import Member, form_cluster, start_all

HERE = Path(__file__).resolve().parent
SEED = int(os.environ.get("LEDGER_SEED", 0))
CLIENTS = int(os.environ.get("LEDGER_CLIENTS", 20))
OPERATIONS = int(os.environ.get("LEDGER_OPERATIONS", 400))
ROUNDS = int(os.environ.get("LEDGER_ROUNDS", 1))
CONTROL_SIZE = 20, 200, 0
STEPS_PER_ROUND = 7
STALL_SECONDS_MAX = 180
DRIVERS = {
    "curl": [sys.executable, HERE / "curl.py"],
    "python": [sys.executable, HERE / "python.py"],
    "node": ["node", HERE / "node.mjs"],
    "page": ["node", HERE / "page.mjs"],
}


class Ledger(NamedTuple):
    total: int
    sums: list[int]
    counts: Counter[str]


@pytest.fixture
def members(stack, tmp_path):
    _, limit = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (limit, limit))
    members = [Member([os.environ["REVGATE"], "serve"], tmp_path / f"m{number}") for number in range(3)]
    for member in members:
        stack.callback(member.close)
    form_cluster(members)
    start_all(members)
    # A new cluster accepts keys once it has raised its feature level.
    probe = f"{members[0].url}/kv/ready", "PUT", "", {"Idempotency-Key": "ready"}
    until(lambda: fetch_json(*probe), "the cluster accepts idempotency keys")
    return members


def is_leader(member: Member) -> bool:
    with contextlib.suppress(OSError, http.client.HTTPException, KeyError):
        with send(f"{member.url}/v3/maintenance/status", "POST", {}, seconds=2) as response:
            status = json.load(response)
        return status["leader"] == status["header"]["member_id"]
    return False


def outages(members: list[Member], rounds: int) -> Iterator[str]:
    """Takes one step for each item. Selecting a member is a step of its own, so that the fault hits busy members."""
    choices = random.Random(SEED)

    def select(number: int) -> Member:
        leaders = [*filter(is_leader, members)] if number % 2 == 0 else []
        return choices.choice(leaders or members)

    for number in range(rounds):
        member = select(number)
        yield "selected"
        member.kill()
        yield "killed"
        member.start()
        yield "restarted"
        member = select(number)
        yield "selected"
        member.child.send_signal(signal.SIGSTOP)
        yield "paused"
        member.child.send_signal(signal.SIGCONT)
        yield "resumed"
        for member in members:
            member.kill()
        for member in members:
            member.start()
        yield "all killed"


async def drive(members, driver, clients, operations, rounds, passes_keys=True) -> Ledger:
    steps, successes = outages(members, rounds), 0
    # The steps follow the progress and not the clock, so that all of them happen under load on any machine.
    marks = {operations * step // (rounds * STEPS_PER_ROUND + 2) for step in range(1, rounds * STEPS_PER_ROUND + 1)}

    def count_success() -> None:
        nonlocal successes
        successes += 1
        if successes in marks:
            proxy.counts[next(steps)] += 1

    async with FaultyProxy([member.port for member in members], SEED, passes_keys, count_success) as proxy:
        # curl repeats a request at the same URL.
        endpoints = proxy.balanced_url if driver == "curl" else ",".join(proxy.urls)
        arguments = [*DRIVERS[driver], endpoints, str(clients), str(operations)]
        environment = os.environ | {"PYTHONPATH": str(HERE.parents[1] / "clients/python")}
        process = await asyncio.create_subprocess_exec(
            *arguments, stdout=asyncio.subprocess.PIPE, env=environment, process_group=0
        )
        try:
            output = asyncio.create_task(process.communicate())
            while not output.done():
                before = successes
                await asyncio.wait([output], timeout=STALL_SECONDS_MAX)
                assert output.done() or successes > before, f"no progress after {successes} writes: {proxy.counts}"
        finally:
            if process.returncode is None:
                os.killpg(process.pid, signal.SIGKILL)
        assert process.returncode == 0, f"the driver failed after {successes} writes: {proxy.counts}"
        assert next(steps, None) is None, "the driver ended before the last outage"
    totals = {until(lambda each=each: fetch_json(f"{each.url}/kv/ledger/total"), "it responds") for each in members}
    assert len(totals) == 1, f"the members differ: {totals}"
    return Ledger(totals.pop(), [*map(int, output.result()[0].split())], proxy.counts)


def errors_in(ledger: Ledger, operations: int) -> dict[str, object]:
    """Each write has its own result only if the sums are the numbers from 1 to `operations`."""
    got, expected = Counter(ledger.sums), Counter(range(1, operations + 1))
    errors = {
        "excess of the total": ledger.total - operations,
        "missing sums": sorted(expected - got)[:10],
        "surplus sums": sorted(got - expected)[:10],
    }
    return {name: error for name, error in errors.items() if error}


@pytest.mark.parametrize("driver", DRIVERS)
def test_each_write_counts_once(members, driver):
    began = time.monotonic()
    ledger = asyncio.run(drive(members, driver, CLIENTS, OPERATIONS, ROUNDS))
    print(f"\n{driver}: total {ledger.total} of {OPERATIONS} from {CLIENTS} clients, {time.monotonic() - began:.0f} s")
    print(dict(sorted(ledger.counts.items())))
    assert not (errors := errors_in(ledger, OPERATIONS)), errors
    assert all(ledger.counts[event] for event in (*FAULTS, "replayed")), ledger.counts
    assert len(fetch_json(f"{members[0].url}/kv/ledger/last/")["keys"]) == CLIENTS


def test_the_ledger_is_wrong_if_the_proxy_drops_the_keys(members):
    ledger = asyncio.run(drive(members, "python", *CONTROL_SIZE, passes_keys=False))
    errors = errors_in(ledger, CONTROL_SIZE[1])
    assert errors.keys() == {"excess of the total", "missing sums", "surplus sums"}, errors
