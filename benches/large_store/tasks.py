"""The step `tasks` of `benches/run large_store`: maintenance of three members under a steady load, at two sizes."""

import argparse
import contextlib
import json
import random
import re
import shutil
import subprocess
import sys
import threading
import time
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from http import HTTPStatus
from http.client import HTTPConnection, HTTPException
from pathlib import Path

from features.follow import STORE_VALUE_BYTES, store_key
from features.usage import call
from kit.launcher import HOST, Member

from large_store import members as store

MEMBERS = 3
WRITERS = 4
LOAD_CONNECTIONS = 32
PUT_SHARE = 0.25
REQUEST_SECONDS_MAX = 10
# Share of the keys with an old version for the compaction to remove.
REWRITTEN_SHARE = 0.05
BASELINE_SECONDS = 5
# Covers the election timeout, so that an election counts for the task that caused it.
SETTLE_SECONDS = 2
POLL_SECONDS = 0.05
COLUMNS = ("GB", "task", "s", "growth", "elections", "failed requests", "p99 ms", "max ms", "peak anonymous MiB")


def print_row(*cells: object) -> None:
    print("|", " | ".join(map(str, cells)), "|", flush=True)


def revision(member: Member) -> int:
    return int(store.status(member)["header"]["revision"])


def term(members: list[Member]) -> int:
    return max(int(store.status(member)["raftTerm"]) for member in members)


def is_leader(member: Member) -> bool:
    status = store.status(member)
    return bool(status.get("leader") == status["header"]["member_id"])


def wait_until_current(member: Member) -> None:
    member.wait_ready(lambda: call(member, "GET", f"/kv/{store_key(0).decode()}"), store.TASK_SECONDS_MAX)


def restart(member: Member, command: list[str]) -> None:
    member.stop(seconds=store.TASK_SECONDS_MAX)
    member.command = command
    store.start(member)
    wait_until_current(member)


def has_backed_up(member: Member, wanted: int) -> bool:
    text = call(member, "GET", "/metrics").decode()
    metrics = {name: float(value) for name, value in re.findall(r"^revgate_backup_(\w+) (\S+)$", text, re.MULTILINE)}
    if metrics["failures_total"] or metrics["gaps_total"]:
        raise member.failure("failed to upload the backup")
    return metrics["snapshot_timestamp_seconds"] > 0 and metrics["revision"] >= wanted


class Load:
    """Gets and puts of random keys on a fixed schedule, without retries."""

    def __init__(self, keys: int, rate: float) -> None:
        self.keys, self.rate, self.done = keys, rate, threading.Event()
        self.latencies_ms: list[float] = []
        self.errors: list[str] = []

    def request(self, connection: HTTPConnection) -> str | None:
        """Returns the error, if any."""
        method, body = ("PUT", random.randbytes(STORE_VALUE_BYTES)) if random.random() < PUT_SHARE else ("GET", None)
        try:
            connection.request(method, f"/kv/{store_key(random.randrange(self.keys)).decode()}", body)
            response = connection.getresponse()
            text = response.read()
        except (OSError, HTTPException) as error:
            connection.close()
            return f"{method}: {error!r}"
        return None if response.status == HTTPStatus.OK else f"{method}: {response.status} {text[:200]!r}"

    def send(self, member: Member, due: float) -> None:
        with contextlib.closing(HTTPConnection(HOST, member.port, timeout=REQUEST_SECONDS_MAX)) as connection:
            while not self.done.wait(due - time.monotonic()):
                if error := self.request(connection):
                    self.errors.append(f"{member.name}: {error}")
                # Measured from the schedule, so that a stall counts for every request that it delays.
                self.latencies_ms.append((time.monotonic() - due) * 1e3)
                due += LOAD_CONNECTIONS / self.rate

    @contextlib.contextmanager
    def running(self, members: list[Member]) -> Iterator[None]:
        with ThreadPoolExecutor(LOAD_CONNECTIONS) as pool:
            try:
                now, numbers = time.monotonic(), range(LOAD_CONNECTIONS)
                futures = [pool.submit(self.send, members[n % len(members)], now + n / self.rate) for n in numbers]
                yield
            finally:
                self.done.set()
            for future in futures:
                future.result()


class Bench:
    def __init__(self, options: argparse.Namespace, work: Path, members: list[Member]) -> None:
        self.options, self.work, self.members = options, work, members
        self.keys, self.has_failed = 0, False
        self.first_seconds: dict[str, float] = {}
        self.expected_term = term(members)

    def leader(self) -> Member:
        self.members[0].wait_ready(lambda: any(map(is_leader, self.members)))
        return next(filter(is_leader, self.members))

    def follower(self) -> Member:
        return next(member for member in self.members if not is_leader(member))

    def transfer_leadership(self, target: Member) -> None:
        if (leader := self.leader()) is not target:
            request = {"targetID": store.status(target)["header"]["member_id"]}
            call(leader, "POST", "/v3/maintenance/transfer-leadership", request)
            self.expected_term += 1

    def new_elections(self) -> int:
        """Returns the number of terms since the last call, apart from requested transfers."""
        elections = term(self.members) - self.expected_term
        self.expected_term += elections
        self.has_failed |= elections > 0
        return elections

    @contextlib.contextmanager
    def measuring(self, task: str, down: Member | None = None) -> Iterator[None]:
        """Times the block under load, and prints its row. Kills the member `down` first, if it still runs."""
        load, memory = Load(self.keys, self.options.rate), []

        def sample() -> None:
            memory.append(max(store.memory_mib(member, "RssAnon") for member in self.members))

        with load.running([each for each in self.members if each is not down]), store.repeating(sample, POLL_SECONDS):
            if down and down.child:
                time.sleep(SETTLE_SECONDS)
                down.kill()
            began = time.monotonic()
            yield
            seconds = time.monotonic() - began
            time.sleep(SETTLE_SECONDS)
        for member in self.members:
            member.assert_running()
        growth = f"{seconds / self.first_seconds[task]:.1f}" if task in self.first_seconds else ""
        self.first_seconds.setdefault(task, seconds)
        size, failed = f"{self.keys * STORE_VALUE_BYTES / 1e9:g}", f"{len(load.errors):,} of {len(load.latencies_ms):,}"
        peaks = (f"{value:,.1f}" for value in (store.p99(load.latencies_ms), max(load.latencies_ms), max(memory)))
        print_row(size, task, f"{seconds:.2f}", growth, self.new_elections(), failed, *peaks)
        for error, count in Counter(load.errors).most_common(5):
            print(f"{count} times: {error}", file=sys.stderr)
        self.has_failed |= bool(load.errors)

    def grow(self, keys: int) -> None:
        began, leader = time.monotonic(), self.leader()
        retries = store.fill(leader, range(self.keys, keys), WRITERS)
        retries += store.fill(leader, random.Random(0).sample(range(keys), round(keys * REWRITTEN_SHARE)), WRITERS)
        self.keys = keys
        for member in self.members:
            wait_until_current(member)
        print(
            f"filled to {keys:,} keys in {time.monotonic() - began:.1f} s, with {retries} retries and "
            f"{self.new_elections()} elections; data file of {store.data_file(leader).stat().st_size / 1e9:.2f} GB\n"
        )

    def baseline(self) -> None:
        with self.measuring("only the load"):
            time.sleep(BASELINE_SECONDS)

    def crash(self) -> None:
        member = self.follower()
        with self.measuring("start after a crash", down=member):
            store.start(member)
            wait_until_current(member)

    def compact(self) -> None:
        leader = self.leader()
        request = json.dumps({"revision": revision(leader), "physical": True}).encode()
        with self.measuring("compaction"):
            code, text = store.post(leader, "/v3/kv/compaction", request)
            if code != HTTPStatus.OK:
                raise leader.failure(f"failed to compact: {code} {text!r}")

    def snapshot(self) -> None:
        file = self.work / "snapshot.db"
        command = [self.options.build, "snapshot", "save", str(file), f"--endpoint={self.leader().url}"]
        with self.measuring("snapshot"):
            subprocess.run(command, check=True, stdout=subprocess.DEVNULL, timeout=store.TASK_SECONDS_MAX)
        file.unlink()

    def backup(self) -> None:
        """Gives only one member the URL, so that the backup runs only while that member leads."""
        leader, member, folder = self.leader(), self.follower(), self.work / "backup"
        command, wanted = member.command, revision(leader)
        restart(member, [*command, f"--backup-url={folder.as_uri()}"])
        self.transfer_leadership(member)
        with self.measuring("backup"):
            deadline = time.monotonic() + store.TASK_SECONDS_MAX
            while not has_backed_up(member, wanted):
                if time.monotonic() > deadline or not is_leader(member):
                    raise member.failure("ran out of time or lost the leadership during the backup")
                time.sleep(POLL_SECONDS)
        size = sum(file.stat().st_size for file in folder.glob("*/snapshots/*.zst"))
        assert size > self.keys * STORE_VALUE_BYTES * 0.9, f"the backup has only {size:,} bytes"
        self.transfer_leadership(leader)
        restart(member, command)
        shutil.rmtree(folder)

    def replace(self) -> None:
        member = self.follower()
        member.kill()
        shutil.rmtree(member.data_dir)
        with self.measuring("replacing a member", down=member):
            # A new member is ready only as a voter.
            store.start(member)
            wait_until_current(member)


def run(options: argparse.Namespace, work: Path) -> None:
    store.require_space(work, options.gigabytes, MEMBERS, copies=MEMBERS + 1)
    keys = round(options.gigabytes * 1e9 / STORE_VALUE_BYTES)
    try:
        with store.cluster([options.build, "serve", store.NO_QUOTA], MEMBERS, work) as members:
            bench = Bench(options, work, members)
            for size in (keys // 10, keys):
                bench.grow(size)
                print_row(*COLUMNS)
                print_row(*["---"] * len(COLUMNS))
                for task in (bench.baseline, bench.crash, bench.compact, bench.snapshot, bench.backup, bench.replace):
                    task()
                print(flush=True)
    finally:
        if options.logs:
            options.logs.mkdir(parents=True, exist_ok=True)
            for log in work.glob("*.log"):
                shutil.copy(log, options.logs)
    if bench.has_failed:
        sys.exit("the cluster had an election or a failed request")
