"""Decides which responses are wrong.

Each write changes one key, and each put has a unique value. Clients record their responses, and `Model.judge` checks
them later, when it knows as much of the history as possible. A write without a response may take effect once, at any
later revision, or never. The first response that shows its effect fixes its revision.
"""

import bisect
import math
import threading
from collections import defaultdict
from dataclasses import dataclass, field


@dataclass(frozen=True)
class Pair:
    """A key as a response shows it. The value of a deletion is None."""

    key: bytes
    value: bytes | None
    mod_revision: int
    create_revision: int = 0
    version: int = 0
    lease: int = 0


@dataclass(eq=False)
class Write:
    key: bytes
    value: bytes | None
    lease: int
    # The newest revision that a client had seen before this write was sent.
    floor: int
    # The value that a transaction compares before it writes.
    expected: bytes | None = None
    revision: int | None = None
    # Create revision and version.
    counters: tuple[int, int] | None = None


@dataclass
class Response:
    """The claims of one response. Fields with their defaults claim nothing."""

    source: str
    # The revision in the header, and the lowest one that linearizability allows.
    revision: int = 0
    floor: int = 0
    # The range [start, end) consists of exactly `pairs` at revision `read_at`.
    span: tuple[bytes, bytes] | None = None
    read_at: int = 0
    pairs: list[Pair] = field(default_factory=list)
    # The write that the response acknowledges.
    applied: Write | None = None
    # A transaction that wrote nothing, by the result of its comparison.
    confirmed: Write | None = None
    rejected: Write | None = None
    # The events of a watch on all keys. `pairs` contains their previous values.
    watch_from: int = 0
    events: list[Pair] = field(default_factory=list)
    # A fault that needs no history to be recognized.
    fault: str | None = None


@dataclass
class Lease:
    """The times between which a lease may exist, and between which it must exist."""

    ttl: int
    granted: float = math.inf
    revoke_sent: float = math.inf
    revoked: float = math.inf

    def fault(self, granted_ttl: int | None, sent: float, received: float) -> str | None:
        if granted_ttl is None:
            return "a granted lease is missing" if self.granted < sent and received < self.revoke_sent else None
        if self.revoked < sent:
            return "a revoked lease exists"
        return None if granted_ttl == self.ttl else f"a lease has the TTL {granted_ttl} instead of {self.ttl}"


class Model:
    """The history of one cluster. Threads may record concurrently. `judge` and `rewind` need all clients stopped."""

    def __init__(self) -> None:
        # A new store has revision 1.
        self.floor = 1
        self.judged = 0
        self._lock = threading.Lock()
        self._responses: list[Response] = []
        self._history: dict[int, Write] = {}
        self._revisions: dict[bytes, list[int]] = defaultdict(list)
        self._open: dict[bytes, list[Write]] = defaultdict(list)

    def begin(self, key: bytes, value: bytes | None, lease: int = 0, expected: bytes | None = None) -> Write:
        """Registers a write before it is sent."""
        with self._lock:
            write = Write(key, value, lease, self.floor, expected)
            self._open[key].append(write)
            return write

    def discard(self, write: Write) -> None:
        """Removes a write that certainly had no effect."""
        with self._lock:
            self._open[write.key].remove(write)

    def record(self, response: Response) -> None:
        with self._lock:
            self._responses.append(response)
            if response.floor:
                self.floor = max(self.floor, response.revision)

    def rewind(self, revision: int) -> None:
        """Accepts the loss of all writes after a revision."""
        for lost in [number for number in self._history if number > revision]:
            self._revisions[self._history.pop(lost).key].remove(lost)
        self.floor = revision

    def judge(self) -> list[str]:
        """Returns one line for each wrong response since the last call."""
        responses, self._responses = self._responses, []
        self.judged += len(responses)
        for response in responses:
            if response.applied and response.revision not in self._history:
                self._place(response.applied, response.revision)
        for response in responses:
            for pair in response.pairs + response.events:
                self._place_unacknowledged(pair)
        self._count_versions()
        return [f"{response.source}: {fault}" for response in responses if (fault := self._fault(response))]

    def _place(self, write: Write, revision: int) -> None:
        write.revision = revision
        self._open[write.key].remove(write)
        self._history[revision] = write
        bisect.insort(self._revisions[write.key], revision)

    def _place_unacknowledged(self, pair: Pair) -> None:
        if pair.mod_revision in self._history:
            return
        writes = [w for w in self._open.get(pair.key, []) if w.value == pair.value and w.floor < pair.mod_revision]
        if writes:
            # Deletions of a key look alike. Taking the newest leaves the most explanations for other responses.
            self._place(max(writes, key=lambda write: write.floor), pair.mod_revision)

    def _count_versions(self) -> None:
        for key, revisions in self._revisions.items():
            previous: Write | None = None
            for revision in revisions:
                write = self._history[revision]
                if write.value is not None and write.counters is None and not self._hidden(key, revision - 1):
                    if previous is None or previous.value is None:
                        write.counters = (revision, 1)
                    elif previous.counters:
                        write.counters = (previous.counters[0], previous.counters[1] + 1)
                previous = write

    def _latest(self, key: bytes, revision: int) -> Write | None:
        revisions = self._revisions.get(key, [])
        position = bisect.bisect_right(revisions, revision)
        return self._history[revisions[position - 1]] if position else None

    def _hidden(self, key: bytes, revision: int) -> list[Write]:
        """Returns the unacknowledged writes that may have replaced the latest known one, up to a revision."""
        if not self._open.get(key):
            return []
        latest = self._latest(key, revision)
        since = (latest.revision or 1) if latest else 1
        gap = next((number for number in range(revision, since, -1) if number not in self._history), 0)
        return [write for write in self._open[key] if write.floor < gap]

    def _possible(self, key: bytes, revision: int) -> set[bytes | None]:
        latest = self._latest(key, revision)
        return {latest.value if latest else None} | {write.value for write in self._hidden(key, revision)}

    def _fault(self, response: Response) -> str | None:
        if response.fault:
            return response.fault
        if response.revision < response.floor:
            return f"stale: revision {response.revision} after revision {response.floor} was acknowledged"
        if response.revision > 1 + len(self._history) + sum(map(len, self._open.values())):
            return f"revision {response.revision} is higher than the number of writes allows"
        faults = (self._pair_fault(pair) for pair in response.pairs + response.events)
        return (
            next(filter(None, faults), None)
            or self._write_fault(response)
            or self._range_fault(response)
            or self._watch_fault(response)
        )

    def _pair_fault(self, pair: Pair) -> str | None:
        write = self._history.get(pair.mod_revision)
        name = f"{pair.key[:40]!r} at revision {pair.mod_revision}"
        if write is None or (write.key, write.value) != (pair.key, pair.value):
            return f"never written: {name} with {pair.value and pair.value[:40]!r}"
        if write.expected is not None and write.expected not in self._possible(write.key, pair.mod_revision - 1):
            return f"wrong branch: {name} was written although its comparison was false"
        if pair.value is None:
            return None
        write.counters = write.counters or (pair.create_revision, pair.version)
        shown, written = (pair.create_revision, pair.version, pair.lease), (*write.counters, write.lease)
        return None if shown == written else f"{name} has create revision, version, lease {shown} instead of {written}"

    def _write_fault(self, response: Response) -> str | None:
        if write := response.applied:
            if write.revision != response.revision or response.revision <= write.floor:
                return f"lost write: revision {response.revision} was assigned twice"
            before = self._possible(write.key, response.revision - 1)
            if write.expected is not None and write.expected not in before:
                return f"wrong branch: a false comparison of {write.key!r} succeeded"
            if write.value is None and before == {None}:
                return f"deleted {write.key!r}, which did not exist"
        if (write := response.confirmed) and write.expected not in self._possible(write.key, response.revision):
            return f"wrong branch: a false comparison of {write.key!r} succeeded"
        if (write := response.rejected) and self._possible(write.key, response.revision) == {write.expected}:
            return f"wrong branch: a true comparison of {write.key!r} failed"
        return None

    def _range_fault(self, response: Response) -> str | None:
        if response.span is None:
            return None
        start, end = response.span
        keys = [pair.key for pair in response.pairs]
        if keys != sorted(set(keys)) or not all(start <= key < end for key in keys):
            return "the keys are repeated, out of order, or outside the range"
        for pair in response.pairs:
            if self._latest(pair.key, response.read_at) is not self._history[pair.mod_revision]:
                return f"outdated: {pair.key!r} of revision {pair.mod_revision} in a read at {response.read_at}"
        for key in self._revisions.keys() - keys:
            if start <= key < end and None not in self._possible(key, response.read_at):
                return f"missing: {key!r} at revision {response.read_at}"
        return None

    def _watch_fault(self, response: Response) -> str | None:
        for expected, event in enumerate(response.events, response.watch_from):
            if event.mod_revision != expected:
                return f"gap: revision {event.mod_revision} instead of {expected}"
        return None
