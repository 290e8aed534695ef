"""The outcomes that the manual allows. The model gets responses with the times of the clients, and does no I/O."""

import math
from bisect import bisect
from collections import Counter, deque
from dataclasses import dataclass
from statistics import mean
from typing import NamedTuple

# The TTL of all keys that expire during the campaign. Like the other times, it is in seconds.
TTL = 3
EXPIRY_INTERVAL = 0.5
ELECTION_TIMEOUT = 1
# The last tenth of a campaign, as a multiple of the first.
CPU_GROWTH_MAX = 1.2
LEASE_GROWTH_MAX = 1.5

DONE, REFUSED, UNKNOWN = "done", "refused", "unknown"


class Findings(Counter):
    """Counts the violations of each kind, and keeps the first example."""

    def __init__(self) -> None:
        super().__init__()
        self.examples: dict[str, object] = {}

    def require(self, condition: object, kind: str, example: object) -> None:
        if not condition:
            self[kind] += 1
            self.examples.setdefault(kind, example)

    def __str__(self) -> str:
        return "\n".join(
            f"{kind}: {count} times, first {str(self.examples[kind])[:500]}" for kind, count in self.items()
        )


class Entry(NamedTuple):
    """A key with a TTL, as a read has found it."""

    key: str
    # The name that the client knows. For a lock, it is the text of the holder.
    name: str
    created: int
    # The last write that may have restarted the TTL.
    restarted: int
    lifetime: float = TTL


@dataclass
class Promise:
    """A period in which a key must exist without interruption. The key was created at `revision` or earlier."""

    since: float
    until: float
    revision: float


class Lifetimes:
    """Checks that keys end neither early nor late. A slow machine can only make them late, which `slack` allows for."""

    def __init__(self, findings: Findings, slack: float) -> None:
        self.findings, self.slack = findings, slack
        self.promises: dict[str, Promise] = {}
        # The last time at which a client may have renewed a key. It is infinite while the client is at work.
        self.used: dict[str, float] = {}
        self.first_seen: dict[Entry, float] = {}
        self.all_restarted = -math.inf
        self.lateness_max = 0.0

    def confirm(self, name: str, sent: float, received: float, revision: float = math.inf) -> None:
        """Records a write or a renewal that has succeeded."""
        if self.is_promised(name, received, received):
            self.promises[name].until = max(self.promises[name].until, sent + TTL)
        else:
            self.promises[name] = Promise(received, sent + TTL, revision)

    def withdraw(self, name: str) -> float:
        """Allows a key to end, because its client is about to delete it. Returns the time until which it would stay."""
        return self.promises.pop(name, Promise(0, 0, 0)).until

    def restart_all(self, now: float) -> None:
        self.all_restarted = now + ELECTION_TIMEOUT

    def is_promised(self, name: str, sent: float, received: float) -> bool:
        return name in self.promises and self.promises[name].since <= sent and received < self.promises[name].until

    def missing(self, name: str, sent: float, received: float, evidence: object) -> None:
        self.findings.require(
            not self.is_promised(name, sent, received), "a key ended before its TTL", (name, evidence)
        )

    def audit(self, entries: list[Entry], sent: float, received: float) -> dict[Entry, float]:
        """Checks a linearizable read of all keys. Returns the time by which each key has outlived its TTL."""
        created = {entry.name: entry.created for entry in entries}
        for name, promise in self.promises.items():
            if name not in created or created[name] > promise.revision:
                self.missing(name, sent, received, f"created at {created.get(name)}, {promise}, read at {sent}")
        self.promises = {name: promise for name, promise in self.promises.items() if promise.until > sent}
        self.used = {name: time for name, time in self.used.items() if name in created or time > sent}
        # A write with an unknown outcome can take effect after its client has left.
        self.first_seen = {entry: self.first_seen.get(entry, received) for entry in entries}
        return {
            entry: sent - max(seen, self.used.get(entry.name, seen), self.all_restarted) - entry.lifetime
            for entry, seen in self.first_seen.items()
        }

    def is_in_time(self, entry: Entry, lateness: float) -> bool:
        self.lateness_max = max(self.lateness_max, lateness)
        is_in_time = lateness <= EXPIRY_INTERVAL + self.slack
        self.findings.require(is_in_time, "a key outlived its TTL", f"{entry}, by {lateness:.1f} s")
        return is_in_time


def check_counter(findings: Findings, outcomes: dict[int, str], sums: dict[int, int], history: list[int]) -> None:
    """Each addition has its own amount, so the steps between the values in `history` name the applied additions."""
    amounts = [after - before for before, after in zip([0, *history], history, strict=False)]
    times, results = Counter(amounts), dict(zip(amounts, history, strict=True))
    for amount, count in times.items():
        findings.require(count == 1, "an addition was doubled", amount)
        findings.require(outcomes.get(amount) in (DONE, UNKNOWN), "a counter changed without an addition", amount)
    for amount, reported in sums.items():
        findings.require(results.get(amount) == reported, "an addition was lost or misreported", (amount, reported))


class Hit(NamedTuple):
    """A successful addition of 1 to a counter with a TTL."""

    revision: int
    count: int
    sent: float
    received: float


def check_windows(findings: Findings, hits: list[Hit], unknown: list[float]) -> None:
    """Checks one key of the rate limiter. `unknown` has the start of each addition with an unknown outcome."""
    previous, skipped, opened, unknown = 0, 0, -math.inf, sorted(unknown)
    for hit in sorted(hits):
        if hit.count <= previous:
            findings.require(hit.received >= opened + TTL, "a count fell within its window", (previous, hit))
            previous = 0
        if hit.count == 1:
            opened = hit.sent
        if hit.count > previous + 1:
            skipped += hit.count - previous - 1
            findings.require(skipped <= bisect(unknown, hit.received), "a count rose too far", (previous, hit))
        previous = hit.count


def check_jobs(findings: Findings, puts: dict[str, str], takes: list[tuple[str, str]], left: list[str]) -> None:
    found = Counter(left + [job for job, outcome in takes if outcome == DONE])
    perhaps_taken = {job for job, outcome in takes if outcome == UNKNOWN}
    for job, count in found.items():
        findings.require(count == 1, "a job was handed out twice", job)
        findings.require(puts.get(job) in (DONE, UNKNOWN), "a job appeared without a put", job)
    for job, outcome in puts.items():
        findings.require(outcome != DONE or job in found or job in perhaps_taken, "a job was lost", job)


class FencedWrite(NamedTuple):
    revision: int
    lock_revision: int
    holder: str
    # The holder of the oldest key of the lock, as the transaction has read it.
    oldest: str | None


def check_holders(findings: Findings, writes: list[FencedWrite]) -> None:
    """Checks the successful writes under one lock."""
    writes = sorted(writes)
    for write in writes:
        findings.require(write.holder == write.oldest, "a holder was not first in the queue", write)
    for before, after in zip(writes, writes[1:], strict=False):
        is_same = (before.lock_revision, before.holder) == (after.lock_revision, after.holder)
        findings.require(
            is_same or before.lock_revision < after.lock_revision, "a lock had two holders", (before, after)
        )


class Write(NamedTuple):
    """A write of a value that no other write has."""

    outcome: str
    # The revision that a successful call has returned.
    revision: int | None = None


def check_writes(findings: Findings, writes: dict[str, Write], applied: dict[str, list[int]]) -> None:
    """`applied` has the revisions at which the history of the store shows each value."""
    for value, write in writes.items():
        revisions = applied.get(value, [])
        example = value, write, revisions
        findings.require(len(revisions) <= 1, "a write was applied twice", example)
        findings.require(write.outcome != REFUSED or not revisions, "a refused write was applied", example)
        findings.require(write.outcome != DONE or write.revision in revisions, "a write was lost", example)


class Change(NamedTuple):
    revision: int
    key: str
    # None for a deletion.
    value: str | None


class View(NamedTuple):
    """A folder as a mirror or a list has shown it: the value and the revision of each key."""

    revision: int
    keys: dict[str, tuple[str, int]]


def check_views(findings: Findings, views: list[View], history: list[Change]) -> None:
    """Compares each view of one folder with the history of that folder."""
    keys, pending = {}, deque(history)
    for view in sorted(views, key=lambda view: view.revision):
        while pending and pending[0].revision <= view.revision:
            change = pending.popleft()
            keys[change.key] = change.value, change.revision
            if change.value is None:
                del keys[change.key]
        difference = view.keys.items() ^ keys.items()
        findings.require(not difference, "a view differs from the store", (view.revision, difference))


class Sample(NamedTuple):
    # The operations of the slowest application, and those of all applications.
    progress: int
    operations: int
    cpu_seconds: float
    leases: int


def check_growth(findings: Findings, fresh: list[Sample], aged: list[Sample], goal: int) -> str:
    """Compares the last tenth of one campaign with the first tenth of another, and returns the figures."""
    first = [sample for sample in fresh if sample.progress <= goal / 10]
    last = [sample for sample in aged if goal * 0.9 <= sample.progress <= goal]
    cpu = [(p[-1].cpu_seconds - p[0].cpu_seconds) / (p[-1].operations - p[0].operations) * 1e6 for p in (first, last)]
    leases = [mean(sample.leases for sample in part) for part in (first, last)]
    figures = "first and last tenth: {:.0f} and {:.0f} us of CPU for an operation, {:.0f} and {:.0f} leases"
    figures = figures.format(*cpu, *leases)
    findings.require(cpu[1] <= CPU_GROWTH_MAX * cpu[0], "operations became more expensive", figures)
    findings.require(leases[1] <= LEASE_GROWTH_MAX * leases[0], "leases piled up", figures)
    return figures
