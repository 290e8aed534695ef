"""Starts members, calls their JSON API, and runs the commands of `revgate backup`."""

import contextlib
import json
import os
import re
import subprocess
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import NamedTuple

from kit import launcher
from kit.bucket import plain_environment
from kit.client import Client, Json, until
from kit.launcher import WAIT_SECONDS_MAX, Unavailable

REVGATE = os.environ["REVGATE"]
FLAGS = ("--heartbeat-interval=100", "--bcrypt-cost=4", "--drain-timeout=1s")
# Long enough that a slow machine causes no election, and no request times out.
ELECTION_SECONDS = 10
# Pause between two attempts that each start a process.
COMMAND_POLL_SECONDS = 0.2
REVISION_JUMP_MIN = 1_000_000_000


class Pair(NamedTuple):
    value: bytes
    create_revision: int
    mod_revision: int
    version: int
    lease: int


def revgate(*arguments: object, env: dict[str, str] | None = None, status: int | None = 0):
    """Runs a command, and checks its exit code unless `status` is None."""
    command = [REVGATE, *map(str, arguments)]
    options = {"stdin": subprocess.DEVNULL, "capture_output": True, "text": True, "timeout": WAIT_SECONDS_MAX}
    done = subprocess.run(command, env=env or plain_environment(), **options)
    assert status in (None, done.returncode), f"{command} exited with {done.returncode}:\n{done.stdout}{done.stderr}"
    return done


class Member(launcher.Member, Client):
    def __init__(
        self, data_dir: Path, *flags: str, env: dict[str, str] | None = None, election_seconds: int = ELECTION_SECONDS
    ) -> None:
        command = [REVGATE, "serve", *FLAGS, f"--election-timeout={1000 * election_seconds}", *flags]
        super().__init__(command, data_dir, env=env or plain_environment())
        Client.__init__(self, self.port)

    def compact_all(self) -> None:
        self.compact(self.revision())

    def pairs(self, revision: int = 0) -> dict[str, Pair]:
        return {key: Pair(*rest) for key, *rest in self.records(revision=revision)}

    def values(self) -> dict[str, str]:
        return {key: pair.value.decode() for key, pair in self.pairs().items()}

    def facts(self) -> set[tuple]:
        """Returns the state that has no revisions: leases, users, roles and their grants."""
        found: set[tuple] = {("lease", lease) for lease in self.leases()}
        for user in self.call("auth/user/list").get("users", []):
            found.add(("user", user))
            found |= {("grant", user, role) for role in self.call("auth/user/get", name=user).get("roles", [])}
        for role in self.call("auth/role/list").get("roles", []):
            found.add(("role", role))
            found |= {("permission", role, p["key"]) for p in self.call("auth/role/get", role=role).get("perm", [])}
        return found

    def metric(self, name: str) -> float:
        return super().metric(f"revgate_backup_{name}")

    def upload(self, key: str, value: str = "value") -> int:
        """Writes a key, and waits until this member has uploaded it. Works with several timelines in the backup."""
        revision = self.put(key, value)
        until(lambda: self.metric("revision") >= revision, f"revision {revision} is uploaded")
        until(lambda: self.metric("snapshot_timestamp_seconds"), "the timeline has a snapshot")
        return revision

    def timeline(self) -> str:
        pattern = r"backing up.*timeline\W+([0-9a-f]{16}-\d+)"
        return until(lambda: re.findall(pattern, self.log_text()), "the member has a timeline")[-1]

    def cli(self, *arguments: object, status: int | None = 0):
        return revgate(*arguments, "--endpoint", self.url, env=self.env, status=status)

    def findings(self) -> dict[str, str]:
        """Returns the evidence of each finding of `doctor`, by its code."""
        done = self.cli("doctor", "--json", status=None)
        if done.returncode not in (0, 1):
            raise Unavailable(done.stderr)
        [report] = json.loads(done.stdout)["members"]
        return {finding["code"]: str(finding["evidence"]) for finding in report["findings"]}

    def wait_for_finding(self, code: str, evidence: str = "") -> None:
        def is_reported() -> bool:
            findings = self.findings()
            return code in findings and evidence in findings[code]

        until(is_reported, f"doctor reports {code} {evidence}", COMMAND_POLL_SECONDS)


def leader_of(members: list[Member]) -> Member:
    return until(lambda: next((m for m in members if m.child and m.is_leader()), None), "a member is the leader")


@dataclass
class Backup:
    url: str
    env: dict[str, str] | None = None

    def command(self, name: str, *arguments: object, status: int | None = 0):
        return revgate("backup", name, self.url, *arguments, env=self.env, status=status)

    def timelines(self) -> list[Json]:
        """Returns nothing if the backup cannot be listed yet."""
        done = self.command("list", "--json", status=None)
        return json.loads(done.stdout)["timelines"] if done.stdout else []

    def ranges(self) -> list[tuple[int, int]]:
        """Returns the restorable revisions of the newest timeline."""
        return [(r["first_revision"], r["last_revision"]) for t in self.timelines()[-1:] for r in t["ranges"]]

    def last_revision(self) -> int:
        return max((last for _, last in self.ranges()), default=0)

    def wait_for(self, revision: int) -> None:
        until(lambda: self.last_revision() >= revision, f"the backup has revision {revision}", COMMAND_POLL_SECONDS)

    @contextlib.contextmanager
    def restored(self, data_dir: Path, *arguments: object) -> Iterator[Member]:
        """Restores and starts a single member without a backup of its own."""
        with contextlib.closing(Member(data_dir)) as member:
            self.command("restore", *member.identity(), *arguments)
            yield member.run()
