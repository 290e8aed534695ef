"""Computes the state of the store at each revision, without reading the backup.

A watch supplies the order of the changes, because expiries and unacknowledged writes are invisible to the writers.
The model computes revisions and versions itself, and checks the watch against each acknowledged write.
Leases, users and roles have no revisions, so the model knows only a window of revisions for their changes.
"""

import math
from dataclasses import dataclass, field

from store import Pair


@dataclass(frozen=True)
class Change:
    key: str
    # None for a deletion.
    value: bytes | None
    lease: int = 0


@dataclass
class Revision:
    changes: list[Change]
    milliseconds: int


@dataclass
class Acknowledgement:
    revision: int
    changes: list[Change]
    sent: float
    received: float


@dataclass
class Window:
    """Bounds of the store's revision at the moment of a change. `latest` is infinite without a response."""

    earliest: float = math.inf
    latest: float = math.inf


@dataclass
class Lifetime:
    created: Window
    removed: Window = field(default_factory=Window)


class Model:
    def __init__(self) -> None:
        self.revisions: dict[int, Revision] = {}
        self.acknowledgements: list[Acknowledgement] = []
        # The keys are the tuples of `Member.facts`. No fact is created twice.
        self.lifetimes: dict[tuple, Lifetime] = {}
        # The newest revision that the watch has delivered completely.
        self.watched = 1

    def record(self, number: int, revision: Revision) -> None:
        assert number == self.watched + 1, f"the watch sent revision {number} after {self.watched}"
        for change in revision.changes:
            kind, _, lease = change.key.partition("/")
            # Only the end of its lease deletes such a key.
            if kind == "lease" and change.value is None:
                self.lifetimes["lease", int(lease)].removed = Window(number - 1, number - 1)
        self.revisions[number], self.watched = revision, number

    def check_acknowledgements(self) -> None:
        for ack in self.acknowledgements:
            if revision := self.revisions.get(ack.revision):
                assert set(ack.changes) <= set(revision.changes), f"the watch sent {revision} for {ack}"

    def revision_at(self, milliseconds: int) -> int:
        return max(number for number, revision in self.revisions.items() if revision.milliseconds <= milliseconds)

    def pairs(self, last: int) -> dict[str, Pair]:
        pairs: dict[str, Pair] = {}
        for number in range(2, last + 1):
            for change in self.revisions[number].changes:
                old = pairs.pop(change.key, Pair(b"", number, 0, 0, 0))
                if change.value is not None:
                    pairs[change.key] = Pair(change.value, old.create_revision, number, old.version + 1, change.lease)
        return pairs

    def differences(self, number: int, pairs: dict[str, Pair], facts: set[tuple], is_complete: bool) -> list[str]:
        """Compares a restored store with a revision.

        `is_complete` requires the changes without a revision that came between this revision and the next one.
        """
        expected = self.pairs(number)
        found = [
            f"{key} is {pairs.get(key)}, expected {expected.get(key)}"
            for key in sorted(pairs.keys() | expected.keys())
            if pairs.get(key) != expected.get(key)
        ]
        found += [
            f"{key} has an unknown lease" for key, p in pairs.items() if p.lease and ("lease", p.lease) not in facts
        ]
        found += [f"{fact} was never created" for fact in facts - self.lifetimes.keys()]
        settled = number if is_complete else number - 1
        for fact, life in self.lifetimes.items():
            # The end of a lease with keys is the revision after its window.
            removed_by = number - 1 if fact[0] == "lease" else settled
            if fact in facts and (life.created.earliest > number or life.removed.latest <= removed_by):
                found.append(f"{fact} exists, expected {life}")
            survives = life.removed.earliest > number or (fact[0] == "lease" and f"lease/{fact[1]}" in expected)
            if fact not in facts and life.created.latest <= settled and survives:
                found.append(f"{fact} is missing, expected {life}")
        return found
