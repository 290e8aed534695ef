"""The clients of the campaign, and the checks of what they have seen."""

import contextlib
import itertools
import json
import random
import socket
import threading
import time
from collections import Counter
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path

from kit.client import LONG_TTL, Client, Record, b64, put_op, revision_of, span, until
from kit.launcher import Unavailable
from kit.relay import shut_down
from servers import Etcd, Revgate, execute

KEYS = [f"register/{n}" for n in range(25)]
STREAMS, WATCHES_PER_STREAM = 20, 50
ETCD_WRITERS, REVGATE_WRITERS = 2, 4
THINK_SECONDS = 0.03
WRITES_PER_PHASE = 30
RENEWED_TTL = 20


@dataclass
class Call:
    """An operation on one key. `outcome` is Read, Written, Conflict or Unknown, as in tests/interop/porcupine."""

    key: str
    is_direct: bool
    began: int
    ended: int = 0
    value: str = ""
    expected: str | None = None
    outcome: str = "Unknown"
    revision: int = 0
    error: str = ""


class Workload:
    def __init__(self, sources: list[Etcd], members: list[Revgate], seed: int) -> None:
        self.sources, self.members = ([Client(server.port) for server in side] for side in (sources, members))
        self.first_member = members[0]
        self.seeds, self.serials = random.Random(seed), itertools.count()
        self.calls: list[Call] = []
        # The beginning of the newest call of each thread that writes to revgate. Its earlier calls are in `calls`.
        self.newest_calls: dict[int, int] = {}
        self.reconnects = 0
        self.reads_etcd = True
        # The key and the events of each watcher. The first watcher of each stream watches all registers.
        self.watchers: list[tuple[str, list[Record]]] = [
            (KEYS[n % len(KEYS)] if n % WATCHES_PER_STREAM else "register/", [])
            for n in range(STREAMS * WATCHES_PER_STREAM)
        ]
        self.stops_writing, self.is_closed = threading.Event(), threading.Event()
        self.sockets: list[socket.socket] = []
        self.threads = ThreadPoolExecutor(STREAMS + ETCD_WRITERS + REVGATE_WRITERS + 2)
        self.writers: list[Future] = []
        self.others: list[Future] = []

    def spawn(self, function: Callable[..., object], *arguments: object) -> Future:
        return self.threads.submit(function, random.Random(self.seeds.random()), *arguments)

    def write_to_etcd(self) -> None:
        self.writers += [self.spawn(self.write, True) for _ in range(ETCD_WRITERS)]

    def use_revgate(self) -> None:
        etcd, member = self.sources[0], self.members[0]
        self.renewed = until(lambda: member.grant(RENEWED_TTL), "revgate grants a lease")
        self.others.append(self.spawn(self.renew))
        self.idle = until(etcd.grant, "etcd grants a lease")
        self.lock = until(lambda: member.get(member.lock("job", self.renewed)), "the first client has the lock")
        self.contender = self.spawn(self.contend, until(member.grant, "revgate grants a lease"))
        self.writers += [self.spawn(self.write, False) for _ in range(REVGATE_WRITERS)]
        for first in range(0, len(self.watchers), WATCHES_PER_STREAM):
            self.others.append(self.spawn(self.watch, self.watchers[first : first + WATCHES_PER_STREAM]))

    def stop_reading_etcd(self) -> None:
        """Omits later reads from etcd, because a frozen etcd still answers them."""
        self.reads_etcd = False

    def write(self, rng: random.Random, is_direct: bool) -> None:
        seen: dict[str, str] = {}
        while not self.stops_writing.wait(THINK_SECONDS):
            client, kind = rng.choice(self.sources if is_direct else self.members), rng.choice(("get", "put", "swap"))
            keys = list(seen)[-2:] if kind == "swap" and seen else KEYS
            # Unlike `choice`, this draws one number for any list, so a failed call changes no later choice.
            key = keys[int(rng.random() * len(keys))]
            call = Call(key, is_direct, time.monotonic_ns(), value=str(next(self.serials)))
            if not is_direct:
                self.newest_calls[threading.get_ident()] = call.began
            try:
                if kind == "get":
                    call.outcome = "Read"
                    call.value = record.value.decode() if (record := client.get(key)) else ""
                elif kind == "swap" and seen.get(key):
                    call.expected = seen[key]
                    compare = [{"key": b64(key), "target": "VALUE", "value": b64(call.expected)}]
                    reply = client.call("kv/txn", compare=compare, success=[put_op(key, call.value)])
                    call.outcome = "Written" if reply.get("succeeded") else "Conflict"
                    call.revision = revision_of(reply)
                else:
                    call.revision, call.outcome = client.put(key, call.value), "Written"
                seen.pop(key, None)
                if call.outcome != "Conflict":
                    seen[key] = call.value
            except Unavailable as error:
                call.error = str(error)
            call.ended = time.monotonic_ns()
            if call.outcome != "Read" or not is_direct or self.reads_etcd:
                self.calls.append(call)

    def renew(self, rng: random.Random) -> None:
        while not self.is_closed.wait(0.2):
            with contextlib.suppress(Unavailable):
                client = Client(rng.choice(self.members).port, seconds=2)
                assert client.renew(self.renewed) == RENEWED_TTL, "a renewed lease has ended"

    def contend(self, rng: random.Random, lease: int) -> str | None:
        while not self.is_closed.wait(0.1):
            with contextlib.suppress(Unavailable):
                return Client(rng.choice(self.members).port).lock("job", lease)
        return None

    def watch(self, rng: random.Random, watchers: list[tuple[str, list[Record]]]) -> None:
        """Reads one stream. After its end, each watcher continues on any member after its last event."""
        while not self.is_closed.wait(0.1):
            requests = [
                span(key) | {"watch_id": n + 1, "start_revision": events[-1].mod_revision + 1 if events else 1}
                for n, (key, events) in enumerate(watchers)
            ]
            with contextlib.suppress(Unavailable):
                for result in rng.choice(self.members).watch_results(requests, self.sockets.append):
                    if self.is_closed.is_set():
                        return
                    assert not result.get("canceled"), f"a watch was canceled: {result}"
                    events = watchers[int(result["watch_id"]) - 1][1]
                    events += [Record.of(event["kv"]) for event in result.get("events", [])]
            self.reconnects += 1

    def raise_failures(self) -> None:
        for future in self.writers + self.others:
            if future.done():
                future.result()

    def wait_for_writes(self) -> None:
        """Waits until the clients of revgate have made progress."""
        first = len(self.calls)

        def has_progressed() -> bool:
            self.raise_failures()
            written = sum(call.outcome == "Written" and not call.is_direct for call in self.calls[first:])
            return written >= WRITES_PER_PHASE

        until(has_progressed, "the clients of revgate write")

    def wait_for_open_calls(self) -> None:
        """Waits until all calls to revgate that have begun by now are in `calls`."""
        now = time.monotonic_ns()

        def have_ended() -> bool:
            self.raise_failures()
            return sum(began > now for began in list(self.newest_calls.values())) == REVGATE_WRITERS

        until(have_ended, "the open calls to revgate end")

    def stop(self) -> int:
        """Ends the writers, and checks the leases and the lock. Returns the last revision."""
        self.stops_writing.set()
        for writer in self.writers:
            writer.result()
        member = self.first_member
        assert member.get(self.lock.key) == self.lock, "the holder has lost its lock"
        assert not self.contender.done(), f"a second client has the lock: {self.contender.result()}"
        assert (member.granted_ttl(self.renewed), member.granted_ttl(self.idle)) == (RENEWED_TTL, LONG_TTL)
        member.across_elections(lambda: member.unlock(self.lock.key))
        until(self.contender.done, "the second client gets the lock")
        assert member.get(self.contender.result()), "the key of the second client is missing"
        # Each watcher gets a last event, so that none can hide a gap at its end.
        return member.across_elections(lambda: member.txn(*(put_op(key, "last") for key in KEYS)))

    def check(self, history: list[Record], frozen: int, file: Path) -> str:
        """Compares the calls and the watchers with the history. `frozen` is the last revision of etcd."""
        events = [event for event in history if event.key in KEYS]
        counts = Counter(event.value for event in events if event.value != b"last")
        assert max(counts.values()) == 1, f"a write was applied twice: {counts.most_common(3)}"
        revisions = {event.value.decode(): event.mod_revision for event in events}
        for call in self.calls:
            if call.outcome == "Written":
                assert revisions.get(call.value) == call.revision, f"an acknowledged write is lost: {call}"
                assert not call.is_direct or call.revision <= frozen, f"etcd wrote after the takeover: {call}"
            elif call.outcome == "Conflict":
                assert call.value not in revisions, f"a refused write was applied: {call}"
        last = events[-1].mod_revision

        def have_arrived() -> bool:
            self.raise_failures()
            return all(seen and seen[-1].mod_revision == last for _, seen in self.watchers)

        until(have_arrived, "all watchers have the last revision")
        expected = {key: [event for event in events if event.key == key] for key in KEYS} | {"register/": events}
        for key, seen in self.watchers:
            assert seen == expected[key], f"a watcher of {key} differs in {set(seen) ^ set(expected[key]) or 'order'}"
        calls = [vars(call) for call in self.calls if call.outcome != "Read" or not call.error]
        file.write_text(json.dumps([calls, list(revisions)]))
        execute("porcupine", file)
        direct = sum(call.is_direct and call.outcome == "Written" for call in self.calls)
        delivered = sum(len(seen) for _, seen in self.watchers)
        return f"{len(calls)} operations, {len(counts)} writes ({direct} on etcd), {delivered} watch events"

    def close(self) -> None:
        self.stops_writing.set()
        self.is_closed.set()
        shut_down(*self.sockets)
        self.threads.shutdown(wait=False)
