"""Runs seeds on a cluster: damages it under load, waits for its reaction, and judges the responses."""

import contextlib
import random
import shutil
import signal
import tempfile
import time
import traceback
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path
from typing import TypeVar

from clients import KEYS, Client, Workload
from damages import SIZES, Damage, Plan, inflict, read_files
from launcher import Unavailable
from layout import DataFile
from supervisor import FLAGS, SCRUB_FLAG, Cluster, Member

POLL_SECONDS = 0.1
START_SECONDS = 120
# Revisions between the copy that a lost write restores and the damage.
WARM_UP_REVISIONS = 8
# Requests that clients send to a damaged cluster that need not heal, or has no scrubber.
OBSERVED_REQUESTS = 40
# Time for two damaged members of three to heal. They need not, so a short limit fails no seed.
MINORITY_SECONDS = 3
# Time for a comparison between the members to find damage that a scrub did not. They compare every 5 s.
COMPARISON_SECONDS = 12

T = TypeVar("T")


@dataclass(frozen=True)
class Options:
    binary: str
    has_scrubber: bool
    heal_seconds: float


@dataclass
class Result:
    plan: Plan
    damages: list[str] = field(default_factory=list)
    labels: list[str] = field(default_factory=list)
    # "detected"; "harmless" if the damage hit nothing in use or was overwritten; otherwise "unnoticed".
    effect: str = "unfinished"
    outcome: str = "unfinished"
    responses: int = 0
    wrong: list[str] = field(default_factory=list)
    not_healed: str | None = None
    # False alarms, and steps of the campaign that failed.
    errors: list[str] = field(default_factory=list)
    # Acknowledged revisions that a killed single member lost with the end of its log.
    lost_at_log_end: int = 0
    exits: Counter[int] = field(default_factory=Counter)
    detection_seconds: float | None = None
    repair_seconds: float | None = None
    kept: Path | None = None

    def has_failed(self) -> bool:
        return bool(self.wrong or self.not_healed or self.errors)


class Testbed:
    """A cluster with its data and its model."""

    def __init__(self, options: Options, size: int) -> None:
        self.options = options
        self.directory = Path(tempfile.mkdtemp(prefix="revgate-damage-"))
        self.workload = Workload()
        self._resources = contextlib.ExitStack()
        command = [options.binary, "serve", *FLAGS, *([SCRUB_FLAG] if options.has_scrubber else [])]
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

    def client(self, member: Member, rng: random.Random) -> contextlib.closing[Client]:
        return contextlib.closing(Client(self.workload, member, rng))

    def fill(self, rng: random.Random) -> None:
        def require_equal() -> None:
            if any(len(member.exits) > 2 for member in self.cluster.members):
                raise RuntimeError("a new member exits repeatedly; see its log")
            self.cluster.require_equal()

        self.retry(require_equal)
        with self.client(self.cluster.members[0], rng) as client:
            for step in client.setup_steps():
                self.retry(step)


class Trial:
    """One seed."""

    def __init__(self, plan: Plan, testbed: Testbed) -> None:
        self.result = Result(plan)
        self._plan, self._bed, self._rng = plan, testbed, random.Random(plan.seed)
        self._cluster, self._workload, self._model = testbed.cluster, testbed.workload, testbed.workload.model
        self._limit = testbed.options.heal_seconds
        self._damages: dict[Member, Damage] = {}
        self._damaged_at = self._healed_at = 0.0

    def run(self) -> None:
        judged = self._model.judged
        try:
            if not self._workload.leases:
                self._bed.fill(random.Random(self._plan.seed))
            self._workload.forget_temporary_leases()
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
        self.result.exits = self._cluster.exits()
        for member in self._cluster.members:
            if member.found and member not in self._damages:
                self.result.errors.append(f"false alarm: {member.name} found damage, but was not damaged")
            member.forget()

    def leaves_cluster_intact(self) -> bool:
        """Returns true if no rest of this damage can affect another seed."""
        if self.result.has_failed() or not self._bed.options.has_scrubber:
            return False
        if self.result.outcome == "repaired":
            return True
        return self.result.outcome == "healthy" and self.result.effect == "harmless" and self._plan.file == "data file"

    def _clients(self) -> contextlib.AbstractContextManager[None]:
        # A separate generator keeps the damage independent of the number of client runs.
        return self._workload.running(self._cluster.members, random.Random(f"{self._plan.seed} {self._model.floor}"))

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
        earlier = {member: read_files(member.data_dir, plan.file) for member in self._cluster.members}
        revision = self._model.floor + WARM_UP_REVISIONS
        self._bed.wait(lambda: self._model.floor >= revision, "the intact cluster accepts no writes")
        victims = self._choose_victims()
        if any(member.found or member.exits for member in self._cluster.members):
            raise Unavailable("a member exited or found damage before the damage")
        if plan.state != "running":
            for member in victims:
                member.stop(signal.SIGTERM if plan.state == "terminated" else signal.SIGKILL)
        with contextlib.ExitStack() as frozen:
            for member in victims:
                frozen.enter_context(member.frozen())
            for member in victims:
                damage = inflict(plan.kind, read_files(member.data_dir, plan.file), earlier[member], self._rng)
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
        if member.is_repaired() or not self._bed.options.has_scrubber:
            return True
        return member.has_scrubbed(max([self._damaged_at, *member.found]))

    def _is_all_found(self) -> bool:
        return all(member.found or not self._remains(member) for member in self._damages)

    def _remains(self, member: Member) -> bool:
        with member.frozen():
            return self._damages[member].remains()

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

    def _run_cluster(self) -> None:
        result, must_heal = self.result, self._plan.victim != "two of three"
        is_healed = False
        with self._clients():
            self._damage()
            if self._plan.state != "running":
                for member in self._damages:
                    member.start()
            if not self._bed.options.has_scrubber:
                self._observe()
            try:
                if not must_heal:
                    self._bed.wait(
                        lambda: all(m.found or m.exits or self._is_verified(m) for m in self._damages),
                        "no reaction",
                        self._limit,
                    )
                # With one harmless damage, two members of three are intact.
                must_heal = must_heal or not all(damage.hits for damage in self._damages.values())
                limit = self._limit if must_heal else MINORITY_SECONDS
                self._bed.retry(self._heal, limit)
                if self._bed.options.has_scrubber:
                    with contextlib.suppress(Unavailable):
                        self._bed.wait(self._is_all_found, "damage remains", COMPARISON_SECONDS)
                self._bed.retry(self._heal, limit)
                is_healed = True
            except Unavailable as error:
                result.not_healed = str(error) if must_heal else None
        if not is_healed:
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
            with self._bed.client(member, self._rng) as client, contextlib.suppress(Unavailable):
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
            # The next start reads the files again, and must not trust them either.
            before_restart = "ended" if member.exits else self._describe_service(member)
            member.stop(signal.SIGTERM)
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
        stored = DataFile((member.data_dir / "member/snap/db").read_bytes()).revision() if may_lose_end else 0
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
            code = member.exits[-1]
            return "refused to start" if code == 1 else f"crashed at the start with exit code {code}"
        if may_lose_end:
            self.result.wrong += self._model.judge()
            self._workload.forget_temporary_leases()
            if stored <= revision < self._model.floor:
                self.result.lost_at_log_end = self._model.floor - revision
                self._model.rewind(revision)
        with self._clients():
            if self._plan.state == "running":
                self._observe()
            else:
                self._await_reaction(member)
        return self._describe_service(member) + (", but lost the end of its log" if self.result.lost_at_log_end else "")

    def _describe_service(self, member: Member) -> str:
        with self._bed.client(member, self._rng) as client:
            served = client.count_served_keys()
        return "served all keys" if served == len(KEYS) else "served the other keys" if served else "refused all keys"

    def _classify(self) -> None:
        self._cluster.supervise()
        if found := [moment for member in self._damages for moment in member.found]:
            self.result.effect = "detected"
            self.result.detection_seconds = max(0, min(found) - self._damaged_at)
        elif any(member.exits for member in self._damages):
            self.result.effect = "detected"
        else:
            remains = any(map(self._remains, self._damages))
            is_harmless = not (remains or self.result.lost_at_log_end or self.result.not_healed)
            self.result.effect = "harmless" if is_harmless else "unnoticed"


def run_batch(options: Options, plans: list[Plan]) -> list[Result]:
    """Runs seeds with the same cluster size. A cluster serves the next seed if it is intact again."""
    results, testbed = [], None
    try:
        for plan in plans:
            testbed = testbed or Testbed(options, SIZES[plan.victim])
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
