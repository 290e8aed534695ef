"""Members with `--compact-before-full`, and the base class of the scenarios."""

import contextlib
import itertools
import json
import os
import random
import re
import subprocess
import tempfile
import unittest
from collections.abc import Sequence
from pathlib import Path

from kit import launcher
from kit.client import Client, Json, put_op, until
from kit.launcher import WAIT_SECONDS_MAX, form_cluster, start_all

REVGATE = os.environ["REVGATE"]
MIB = 1 << 20
FLAGS = ("--compact-before-full", "--heartbeat-interval=100", "--drain-timeout=1s")
# Long enough that a slow machine causes no election, and no request times out.
ELECTION_SECONDS = 10
TXN_OPERATIONS_MAX = 128
# Pause between two attempts that each start a process.
COMMAND_POLL_SECONDS = 0.2


def quota(size: int) -> str:
    return f"--quota-backend-bytes={size}"


def value_of(seed: int, size: int) -> bytes:
    return random.Random(seed).randbytes(size)


def files_in(directory: Path) -> list[Path]:
    return [path for path in directory.rglob("*") if path.is_file()]


class Member(launcher.Member, Client):
    def __init__(self, data_dir: Path, *flags: str, election_seconds: int = ELECTION_SECONDS) -> None:
        super().__init__([REVGATE, "serve", *FLAGS, f"--election-timeout={1000 * election_seconds}", *flags], data_dir)
        Client.__init__(self, self.port)

    def put_all(self, values: dict[str, bytes]) -> None:
        operations = [put_op(key, value) for key, value in values.items()]
        count = min(TXN_OPERATIONS_MAX, MIB // 4 // max(map(len, values.values())))
        for first in range(0, len(operations), count):
            self.txn(*operations[first : first + count])

    def values(self, revision: int = 0) -> dict[str, bytes]:
        return {record.key: record.value for record in self.records(revision=revision)}

    def used_bytes(self) -> int:
        """Returns the used size of the data file. Includes all acknowledged writes."""
        self.call("maintenance/hash")
        return int(self.call("maintenance/status")["dbSizeInUse"])

    def compacted_revision(self) -> int:
        return self.hash()[1]

    def compactions(self) -> dict[tuple[str, str], int]:
        """Returns the counts of this member's compactions by limit and kind of history, without those that are 0."""
        metrics, counts = self.request("GET", "/metrics").decode(), {}
        for text, count in re.findall(r"^revgate_limit_compactions_total\{(.*)\} (\d+)$", metrics, re.MULTILINE):
            labels = dict(re.findall(r'(\w+)="(\w+)"', text))
            counts[labels["limit"], labels["history"]] = int(count)
        assert len(counts) == 6, f"expected a series for each limit and kind of history, found {counts}"
        return {labels: count for labels, count in counts.items() if count}

    def expendable_bytes(self, limit: str) -> float:
        return self.metric(re.escape(f'revgate_expendable_history_bytes{{limit="{limit}"}}'))

    def cli(self, *arguments: object) -> subprocess.CompletedProcess[str]:
        command = [REVGATE, *map(str, arguments), "--endpoint", self.url]
        options = {"stdin": subprocess.DEVNULL, "capture_output": True, "text": True, "timeout": WAIT_SECONDS_MAX}
        return subprocess.run(command, env=self.env, **options)

    def findings(self) -> dict[str, Json]:
        """Returns the findings of `doctor` on all members, by their code."""
        done = self.cli("doctor", "--json")
        assert done.returncode in (0, 1), done
        return {each["code"]: each for report in json.loads(done.stdout)["members"] for each in report["findings"]}

    def wait_for_finding(self, code: str) -> Json:
        return until(lambda: self.findings().get(code), f"doctor reports {code}", COMMAND_POLL_SECONDS)


class Scenario(unittest.TestCase):
    def setUp(self) -> None:
        self.work = Path(self.enterContext(tempfile.TemporaryDirectory()))
        self.serials = itertools.count()

    def new_path(self) -> Path:
        return self.work / f"data-{next(self.serials)}"

    def member(self, *flags: str, data_dir: Path | None = None, **options: int) -> Member:
        """Returns a stopped member. If the test fails, its output has the end of the log."""
        member = self.enterContext(contextlib.closing(Member(data_dir or self.new_path(), *flags, **options)))
        member.log.touch()
        self.addCleanup(lambda: print(member.failure("has ended")))
        return member

    def start_cluster(self, members: Sequence[Member]) -> None:
        form_cluster(members)
        start_all(members)

    def assert_values(self, found: dict[str, bytes], expected: dict[str, bytes]) -> None:
        wrong = sorted(key for key in found.keys() | expected.keys() if found.get(key) != expected.get(key))
        self.assertFalse(wrong[:10], f"{len(wrong)} keys differ")

    def assert_never_full(self, member: Member) -> None:
        self.assertEqual(member.alarms(), [])
        self.assertEqual([line for line in member.log_text().splitlines() if "NOSPACE" in line], [])
