"""Runs seeds on a cluster: damages it under load, waits for its reaction, and judges the responses.

Each victim must report its damage, or its files must prove that the damage is harmless or gone. The one exception is
in docs/damage.md: a killed single member cannot tell the loss of its last records from an interrupted write.
"""

import contextlib
import random
import shutil
import signal
import subprocess
import tempfile
import time
import traceback
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path
from typing import TypeVar

from clients import HOT_KEYS, KEYS, Client, Workload
from damages import SIZES, Damage, Files, Plan, inflict, read_files
from kit.launcher import Unavailable
from layout import DataFile
from supervisor import FLAGS, Cluster, Exit, Member

DATA_FILE = "member/snap/db"
POLL_SECONDS = 0.1
START_SECONDS = 120
ELECTION_MILLISECONDS = 1000
# A member that has lost the end of its log waits only 5 election timeouts for a member with a copy.
LOG_LOSS_ELECTION_MILLISECONDS = 3000
# Requests of a single client, which give a seed the same history in each run.
HISTORY_REQUESTS_MAX = 200
# Revisions between the copy that a lost write restores and the start of the concurrent clients.
WARM_UP_REVISIONS = 8
# Revisions of the concurrent clients before the damage.
CONCURRENT_REVISIONS = 2
# Requests that clients send to a damaged cluster that need not heal.
OBSERVED_REQUESTS = 40

T = TypeVar("T")


@dataclass(frozen=True)
class Options:
    binary: str
    heal_seconds: float


@dataclass
class Result:
    plan: Plan
    damages: list[str] = field(default_factory=list)
    labels: list[str] = field(default_factory=list)
    # "detected", "harmless" with a proof, "undetectable" at the end of a log, or "unnoticed".
    effect: str = "unfinished"
    outcome: str = "unfinished"
    responses: int = 0
    wrong: list[str] = field(default_factory=list)
    not_healed: str | None = None
    # Unnoticed damage, false alarms, unexplained exits, and steps of the campaign that failed.
    errors: list[str] = field(default_factory=list)
    # Acknowledged revisions that a killed single member lost with the end of its log.
    lost_at_log_end: int = 0
    exits: Counter[int] = field(default_factory=Counter)
    detection_seconds: float | None = None
    repair_seconds: float | None = None
    kept: Path | None = None

    def has_failed(self) -> bool:
        return bool(self.wrong or self.not_healed or self.errors) or self.effect == "unnoticed"


class Testbed:
    """A cluster with its data and its model."""

    def __init__(self, options: Options, plans: list[Plan]) -> None:
        self.options = options
        self.directory = Path(tempfile.mkdtemp(prefix="revgate-damage-"))
        self.workload = Workload()
        self._resources = contextlib.ExitStack()
        size = SIZES[plans[0].victim]
        may_lose_log = size > 1 and any((plan.state, plan.file) == ("killed", "log") for plan in plans)
        election = LOG_LOSS_ELECTION_MILLISECONDS if may_lose_log else ELECTION_MILLISECONDS
        command = [options.binary, "serve", *FLAGS, f"--election-timeout={election}"]
        self.cluster = Cluster(command, size, self.directory, self._resources)

    def close(self, keep_as: str | None = None) -> Path | None:
        self._resources.close()
        if keep_as:
            return self.directory.rename(f"{self.directory}-{keep_as}")
        shutil.rmtree(self.directory)
        return None

    def retry(self, step: Callable[[], T], seconds: float = START_SECONDS) -> T:
        """Supervises the members until `step` no longer raises `Unavailable`."""
        deadline = time.monotonic() + seconds
        while True:
            self.cluster.supervise()
            try:
                return step()
            except Unavailable as error:
                if time.monotonic() > deadline:
                    raise Unavailable(f"after {seconds:g} s: {error}") from None
            time.sleep(POLL_SECONDS)

    def wait(self, condition: Callable[[], bool], failure: str, seconds: float = START_SECONDS) -> None:
        def step() -> None:
            if not condition():
                raise Unavailable(failure)

        self.retry(step, seconds)

    def client(self, member: Member, rng: random.Random, is_optional: bool = False) -> contextlib.closing[Client]:
        return contextlib.closing(Client(self.workload, member, rng, is_optional))

    def fill(self, rng: random.Random) -> None:
        def require_equal() -> None:
            if any(len(member.exits) > 2 for member in self.cluster.members):
                raise RuntimeError("a new member exits repeatedly; see its log")
            self.cluster.require_equal()

        self.retry(require_equal)
        with self.client(self.cluster.members[0], rng) as client:
            for step in client.setup_steps():
                self.retry(step)

    def await_commits(self) -> None:
        """Waits until the data files contain all acknowledged revisions."""
        members, floor = self.cluster.members, self.workload.model.floor
        self.wait(lambda: min(map(stored_revision, members)) >= floor, f"a data file lacks revision {floor}")


def stored_revision(member: Member) -> int:
    with member.frozen():
        content = (member.data_dir / DATA_FILE).read_bytes()
    return DataFile(content).revision()


class Trial:
    """One seed."""

    def __init__(self, plan: Plan, testbed: Testbed) -> None:
        self.result = Result(plan)
        self._plan, self._bed, self._rng = plan, testbed, random.Random(plan.seed)
        self._cluster, self._workload, self._model = testbed.cluster, testbed.workload, testbed.workload.model
        self._limit = testbed.options.heal_seconds
        self._damages: dict[Member, Damage] = {}
        self._earlier: dict[Member, Files] = {}
        self._proofs: dict[Member, str] = {}
        self._damaged_at = self._healed_at = 0.0

    def run(self) -> None:
        judged = self._model.judged
        try:
            if not self._workload.leases:
                self._bed.fill(self._generator("fill"))
            self._workload.forget_temporary_leases()
            self._write_history()
            if self._plan.victim == "single":
                self._run_single()
            else:
                self._run_cluster()
            self._classify()
        except Unavailable as error:
            self.result.errors.append(str(error))
        except Exception:
            self.result.errors.append(traceback.format_exc())
        self.result.wrong += self._model.judge()
        if self.result.wrong and self.result.effect == "harmless":
            self.result.effect = "unnoticed"
        self.result.responses = self._model.judged - judged
        for member in self._cluster.members:
            if member.exit_code() is not None:
                member.end(signal.SIGKILL)
        self.result.exits = self._cluster.exits()
        for member in self._cluster.members:
            if member.found and member not in self._damages:
                self.result.errors.append(f"false alarm: {member.name} found damage, but was not damaged")
            if unexplained := [each for each in member.exits if not self._explains(member, each)]:
                self.result.errors.append(f"{member.name} exited without naming its damage: {unexplained[0]}")
            member.forget()

    def _explains(self, member: Member, ended: Exit) -> bool:
        plan = self._plan
        # The kernel ends a process that reads a mapped page beyond the end of its file. That is no detection.
        may_fault = (plan.state, plan.kind, plan.file) == ("running", "truncation", "data file")
        is_fault = may_fault and ended.code == -signal.SIGBUS and ended is member.exits[0]
        return member in self._damages and (is_fault or ended.names_damage(plan.file))

    def leaves_cluster_intact(self) -> bool:
        """Returns true if no rest of this damage can affect another seed."""
        if self.result.has_failed():
            return False
        if self.result.outcome == "repaired":
            return True
        return self.result.outcome == "healthy" and self.result.effect == "harmless" and self._plan.file == "data file"

    def _generator(self, purpose: str) -> random.Random:
        """Returns a separate generator, so that a repeated request changes no other choice."""
        return random.Random(f"{self._plan.seed} {purpose}")

    def _clients(self, phase: str = "damage") -> contextlib.AbstractContextManager[None]:
        return self._workload.running(self._cluster.members, self._generator(phase))

    def _write_history(self) -> None:
        members, rng = self._cluster.members, self._generator("history")
        with self._bed.client(self._bed.retry(self._cluster.leader), rng) as client:
            for _ in range(rng.randrange(HISTORY_REQUESTS_MAX)):
                client.send_random_request()
            self._bed.await_commits()
            self._earlier = {member: read_files(member.data_dir, self._plan.file) for member in members}
            for _ in range(WARM_UP_REVISIONS):
                self._bed.retry(lambda: client.put(rng.choice(HOT_KEYS)))
            self._bed.await_commits()

    def _choose_victims(self) -> list[Member]:
        members = self._cluster.members
        if self._plan.victim == "single":
            return members
        leader = self._bed.retry(self._cluster.leader)
        followers = [member for member in members if member is not leader]
        choices = {"leader": [leader], "follower": followers}.get(self._plan.victim, [leader, *followers])
        return self._rng.sample(choices, 2 if self._plan.victim.startswith("two") else 1)

    def _damage(self) -> None:
        """Damages the victims, and leaves them stopped if the plan stops them."""
        plan = self._plan
        revision = self._model.floor + CONCURRENT_REVISIONS
        self._bed.wait(lambda: self._model.floor >= revision, "the intact cluster accepts no writes")
        victims = self._choose_victims()
        if plan.state != "running":
            for member in victims:
                member.end(signal.SIGTERM if plan.state == "terminated" else signal.SIGKILL)
        if any(member.found or member.exits for member in self._cluster.members):
            raise Unavailable("a member exited or found damage before the damage")
        with contextlib.ExitStack() as frozen:
            for member in victims:
                frozen.enter_context(member.frozen())
            for number, member in enumerate(victims):
                files = read_files(member.data_dir, plan.file)
                damage = inflict(plan.kind, files, self._earlier[member], f"{plan.seed} {number}")
                self._damages[member] = damage
                member.note(f"{plan}: {damage}")
                self.result.damages.append(f"{member.name}: {damage}")
                self.result.labels.append(damage.target.label)
            self._damaged_at = time.time()

    def _observe(self) -> None:
        attempts = self._workload.attempts + OBSERVED_REQUESTS
        self._bed.wait(lambda: self._workload.attempts >= attempts, "the clients are stuck")

    def _is_verified(self, member: Member) -> bool:
        """Returns true if the member replaced its files, or scrubbed them without a new finding."""
        return member.is_repaired() or member.has_scrubbed(max([self._damaged_at, *member.found]))

    def _has_reported(self, member: Member) -> bool:
        return bool(member.found) or any(each.names_damage(self._plan.file) for each in member.exits)

    def _require_report_or_proof(self) -> None:
        for member, damage in self._damages.items():
            if self._has_reported(member) or member in self._proofs:
                continue
            copy = self._bed.directory / "checked.db"
            with member.frozen():
                if not (proof := damage.proof()):
                    raise Unavailable(f"{member.name} reported nothing, and the damage is still in use")
                shutil.copyfile(member.data_dir / DATA_FILE, copy)
            command = [self._bed.options.binary, "check", copy]
            done = subprocess.run(command, capture_output=True, text=True, timeout=START_SECONDS)
            if done.returncode:
                raise Unavailable(f"{member.name} reported nothing, but fails the check: {done.stdout}{done.stderr}")
            self._proofs[member] = proof

    def _account_for_damage(self) -> None:
        """Fails on unnoticed damage. No client may run, because enough writes would remove any damage."""
        try:
            self._bed.retry(self._require_report_or_proof, self._limit)
        except Unavailable:
            self.result.effect = "unnoticed"
            raise

    def _heal(self) -> None:
        """Raises `Unavailable` unless the members are equal. Notes the first success after the last finding."""
        findings = [moment for member in self._damages for moment in member.found]
        if self._healed_at > max(findings, default=0):
            return
        for member in self._damages:
            if not self._is_verified(member):
                raise Unavailable(f"{member.name} neither repaired itself nor completed a scrub")
        self._cluster.require_equal()
        self._cluster.supervise()
        if not all(map(self._is_verified, self._damages)):
            raise Unavailable("a member found damage again")
        self._healed_at = time.time()

    def _has_lost_majority(self) -> bool:
        """Returns true if two members of three have reported damage, and neither is repaired."""
        if self._plan.victim != "two of three":
            return False
        return all(damage.hits and self._has_reported(m) and not m.repaired for m, damage in self._damages.items())

    def _run_cluster(self) -> None:
        result = self.result
        with self._clients():
            self._damage()
            if self._plan.state != "running":
                for member in self._damages:
                    member.start()
            try:
                self._bed.retry(lambda: self._has_lost_majority() or self._heal(), self._limit)
            except Unavailable as error:
                result.not_healed = str(error)
            if self._has_lost_majority():
                self._observe()
        if not result.not_healed:
            self._account_for_damage()
        if result.not_healed or self._has_lost_majority():
            result.outcome = self._describe_unhealed()
            return
        try:
            for member in self._cluster.members:
                with self._bed.client(member, self._rng) as client:
                    self._bed.retry(client.audit, self._limit)
            # The audit can be the first to read damaged bytes.
            self._bed.retry(self._heal, self._limit)
        except Unavailable as error:
            result.outcome, result.not_healed = "equal, but failed the audit", str(error)
            return
        repaired = [member.is_repaired() for member in self._damages]
        result.outcome = "repaired" if all(repaired) else "one repaired" if any(repaired) else "healthy"
        if any(member.found for member in self._damages):
            result.repair_seconds = self._healed_at - self._damaged_at

    def _describe_unhealed(self) -> str:
        serving, alarms = 0, set()
        for member in self._cluster.members:
            with self._bed.client(member, self._rng, is_optional=True) as client, contextlib.suppress(Unavailable):
                client.audit()
                serving += 1
            with contextlib.suppress(Unavailable):
                alarms.update(member.connection.call("maintenance/status", {}).get("errors", []))
        alarm = "alarm CORRUPT" if any("CORRUPT" in text for text in alarms) else "no alarm"
        return f"not equal, {serving} serving, {alarm}"

    def _run_single(self) -> None:
        (member,) = self._cluster.members
        with self._clients():
            self._damage()
            if self._plan.state == "running":
                self._await_reaction(member)
        if self._plan.state == "running":
            self._account_for_damage()
            # The next start reads the files again, and must not trust them either.
            before_restart = "ended" if member.exits else self._describe_service(member)
            member.end(signal.SIGTERM)
            self.result.outcome = f"{before_restart}; then {self._start_single(member)}"
        else:
            self.result.outcome = self._start_single(member)

    def _await_reaction(self, member: Member) -> None:
        self._observe()
        self._bed.wait(
            lambda: bool(member.found or member.exits) or self._is_verified(member),
            "the member neither found damage nor completed a scrub",
            self._limit,
        )

    def _start_single(self, member: Member) -> str:
        may_lose_end = self._plan.state == "killed" and self._damages[member].ends_log
        stored = stored_revision(member) if may_lose_end else 0
        exits = len(member.exits)

        def read_revision() -> int | None:
            if len(member.exits) > exits:
                return None
            # Only a linearizable read waits for the replay of the log, but a damaged data file can refuse it.
            method, request = ("kv/range", {"key": "AA=="}) if may_lose_end else ("maintenance/status", {})
            return int(member.connection.call(method, request)["header"]["revision"])

        member.start()
        revision = self._bed.retry(read_revision)
        if revision is None:
            return "refused to start" if member.exits[-1].names_damage(self._plan.file) else "crashed at the start"
        if may_lose_end:
            self.result.wrong += self._model.judge()
            self._workload.forget_temporary_leases()
            if stored <= revision < self._model.floor:
                self.result.lost_at_log_end = self._model.floor - revision
                self._model.rewind(revision)
        with self._clients("restart"):
            if self._plan.state == "running":
                self._observe()
            else:
                self._await_reaction(member)
        self._account_for_damage()
        return self._describe_service(member) + (", but lost the end of its log" if self.result.lost_at_log_end else "")

    def _describe_service(self, member: Member) -> str:
        with self._bed.client(member, self._rng) as client:
            # Only a member that has reported damage may refuse a read.
            self._bed.retry(lambda: self._has_reported(member) or client.audit(), self._limit)
            served = client.count_served_keys()
        return "served all keys" if served == len(KEYS) else "served the other keys" if served else "refused all keys"

    def _classify(self) -> None:
        self._cluster.supervise()
        if found := [moment for member in self._damages for moment in member.found]:
            self.result.detection_seconds = max(0, min(found) - self._damaged_at)
        silent = [member for member in self._damages if not self._has_reported(member)]
        if any(member not in self._proofs for member in silent):
            self.result.effect = "unnoticed"
            return
        self.result.damages += [f"{member.name} reported nothing: {self._proofs[member]}" for member in silent]
        if len(silent) < len(self._damages):
            self.result.effect = "detected"
        else:
            self.result.effect = "undetectable" if self.result.lost_at_log_end else "harmless"


def run_series(options: Options, plans: list[Plan]) -> list[Result]:
    """Runs seeds with the same cluster size. A cluster serves the next seed if it is intact again."""
    results, testbed = [], None
    try:
        for plan in plans:
            testbed = testbed or Testbed(options, plans)
            trial = Trial(plan, testbed)
            trial.run()
            result = trial.result
            if not trial.leaves_cluster_intact():
                result.kept = testbed.close(f"seed-{plan.seed}" if result.has_failed() else None)
                testbed = None
            results.append(result)
    finally:
        if testbed:
            testbed.close()
    return results
