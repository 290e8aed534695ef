"""Measures and checks copies and moves of folders, on three members. Memory limits need root.

promotions: promotes and reverts a folder under kills. No mirror and no list may show a mixed state.
sizes: the time and memory of one copy and one move, and the longest wait of another writer.
stress: small copies and moves from many clients, with a kill halfway. The outcome must equal a model.
"""

import argparse
import bisect
import contextlib
import http.client
import itertools
import json
import os
import random
import tempfile
import threading
import time
import uuid
from collections.abc import Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from http import HTTPStatus
from pathlib import Path
from typing import NamedTuple

from kit.cgroup import MemoryGroup
from kit.client import Client, Json, RequestFailed, fetch_json, send, until
from kit.launcher import HOST, Member, form_cluster, start_all

from features.leases import anonymous_kib

MEMBERS = 3
REQUEST_SECONDS = 20
# A write is repeated only while the members remember its idempotency key.
REPEAT_SECONDS = 60
LOADED_BYTES_PER_REQUEST = 500_000
STEP_OVERHEAD_BYTES = 100
SAMPLE_SECONDS = 0.005
REFUSAL_SECONDS_MAX = 1
COPIED_KEYS_MAX = 100_000
COPIED_MIB_MAX = 64
FOLDERS_PER_CLIENT = 4
KEYS_PER_FOLDER = 4
MOVED_SHARE = 0.5
CONNECTION_ERRORS = (OSError, http.client.HTTPException)

# Values by their names, relative to a folder.
Folder = dict[str, str]


class Sighting(NamedTuple):
    """A folder as a client has seen it at a revision."""

    revision: int
    digest: int

    @staticmethod
    def of(revision: int, folder: Folder) -> Sighting:
        return Sighting(revision, hash(frozenset(folder.items())))


class Session:
    """A connection that moves to the next member after a failure."""

    def __init__(self, members: list[Member], first: int = 0) -> None:
        self.ports = itertools.islice(itertools.cycle([member.port for member in members]), first, None)
        self.connection = http.client.HTTPConnection(HOST, next(self.ports), timeout=REQUEST_SECONDS)
        self.repetitions = 0

    def attempt(self, method: str, path: str, body: str | None, headers: dict[str, str]) -> tuple[int, Json]:
        try:
            self.connection.request(method, path, body, headers)
            response = self.connection.getresponse()
            content = response.read()
            if response.status not in (HTTPStatus.SERVICE_UNAVAILABLE, HTTPStatus.GATEWAY_TIMEOUT):
                return response.status, json.loads(content)
            reason: object = content
        except CONNECTION_ERRORS as error:
            reason = error
        self.close()
        self.connection = http.client.HTTPConnection(HOST, next(self.ports), timeout=REQUEST_SECONDS)
        self.repetitions += 1
        raise RequestFailed(f"{path}: {reason!r}")

    def transact(self, steps: list[Json], *conditions: Json) -> tuple[int, Json]:
        """Repeats a transaction under one idempotency key until its outcome is known."""
        path, body = (
            f"/kv?idempotency_ttl={REPEAT_SECONDS + REQUEST_SECONDS}",
            json.dumps({"if": conditions, "do": steps}),
        )
        headers = {"Idempotency-Key": str(uuid.uuid4())}
        return until(lambda: self.attempt("POST", path, body, headers), "a write has a result", seconds=REPEAT_SECONDS)

    def write(self, steps: list[Json], *conditions: Json) -> Json:
        status, reply = self.transact(steps, *conditions)
        assert status == HTTPStatus.OK, f"{steps[:2]} failed: {reply}"
        return reply

    def page(self, path: str) -> Json:
        status, page = until(lambda: self.attempt("GET", path, None, {}), "a list has a result")
        assert status == HTTPStatus.OK, page
        return page

    def entries(self, prefix: str, query: str = "") -> tuple[int, list[Json]]:
        """Returns the revision and the keys of a list, from all of its pages."""
        page = self.page(f"/kv/{prefix}{query}")
        entries = page["keys"]
        while "next" in page:
            page = self.page(f"/kv/{prefix}{page['next']}")
            entries += page["keys"]
        return page["revision"], entries

    def close(self) -> None:
        self.connection.close()


@contextlib.contextmanager
def cluster(program: str, memory_mib: int) -> Iterator[list[Member]]:
    """Runs the members, each under its own limit unless that is 0. At the end, all must run and have the same hash."""
    with contextlib.ExitStack() as stack:
        work, members = Path(stack.enter_context(tempfile.TemporaryDirectory())), []
        for number in range(MEMBERS):
            launcher = []
            if memory_mib:
                group = stack.enter_context(contextlib.closing(MemoryGroup()))
                group.set_limit(memory_mib << 20)
                launcher = group.launcher()
            member = Member([*launcher, program, "serve"], work / f"m{number}")
            members.append(stack.enter_context(contextlib.closing(member)))
        form_cluster(members)
        start_all(members)
        try:
            yield members
        finally:
            for member in members:
                member.assert_running()
        clients = [Client(member.port) for member in members]
        until(lambda: len({(client.revision(), client.hash()) for client in clients}) == 1, "the hashes are equal")


@contextlib.contextmanager
def background(tasks: list[Callable[[threading.Event], None]]) -> Iterator[None]:
    """Runs each task in a thread. The end of the block sets their event, and raises their errors."""
    stop = threading.Event()
    with ThreadPoolExecutor(max(len(tasks), 1)) as pool:
        running = [pool.submit(task, stop) for task in tasks]
        try:
            yield
        finally:
            stop.set()
            for task in running:
                task.result()


def crash(members: list[Member], is_leader: bool) -> None:
    """Kills the leader or a follower, and starts it again."""
    victims = until(lambda: [each for each in members if Client(each.port).is_leader() == is_leader], "a member leads")
    victims[0].kill()
    victims[0].run()


def counts(source: Folder, destination: Folder) -> Json:
    """Returns the expected result of a copy with `replace`."""
    return {
        "created": len(source.keys() - destination.keys()),
        "updated": sum(destination.get(name, value) != value for name, value in source.items()),
        "deleted": len(destination.keys() - source.keys()),
    }


def puts(prefix: str, folder: Folder) -> list[Json]:
    return [{"put": prefix + name, "value": value} for name, value in folder.items()]


class Mirror:
    """A copy of prod/ that follows a watch, and records its state at the end of each revision."""

    def __init__(self, members: list[Member], first: int) -> None:
        self.members = itertools.islice(itertools.cycle(members), first, None)
        self.folder: Folder = {}
        self.sightings: list[Sighting] = []

    def revision(self) -> int:
        return self.sightings[-1].revision if self.sightings else 0

    def run(self, stop: threading.Event) -> None:
        while not stop.wait(SAMPLE_SECONDS):
            since = f"&since={self.revision()}" if self.sightings else ""
            url = f"{next(self.members).url}/kv/prod/?watch&initial&progress=1s{since}"
            with contextlib.suppress(*CONNECTION_ERRORS), send(url, seconds=REQUEST_SECONDS) as response:
                if response.status == HTTPStatus.OK:
                    # A kill can cut the last line.
                    self.follow(itertools.takewhile(lambda line: line.endswith(b"\n") and not stop.is_set(), response))

    def follow(self, lines: Iterator[bytes]) -> None:
        pending: list[Json] = []
        for line in lines:
            pending.append(message := json.loads(line))
            if message.get("more"):
                continue
            if message["type"] == "synced":
                self.folder = {}
            for change in pending:
                if change["type"] == "put":
                    self.folder[change["key"].removeprefix("prod/")] = change["value"]
                elif change["type"] == "delete":
                    del self.folder[change["key"].removeprefix("prod/")]
            self.sightings.append(Sighting.of(message["revision"], self.folder))
            pending = []


class Reader:
    """A client that lists prod/ again and again, in pages."""

    def __init__(self, members: list[Member], first: int) -> None:
        self.session = Session(members, first)
        self.sightings: list[Sighting] = []

    def run(self, stop: threading.Event) -> None:
        with contextlib.closing(self.session):
            while not stop.wait(SAMPLE_SECONDS):
                revision, entries = self.session.entries("prod/", "?limit=200")
                folder = {entry["key"].removeprefix("prod/"): entry["value"] for entry in entries}
                self.sightings.append(Sighting.of(revision, folder))


class Promoter:
    """The only writer of staging/ and prod/. It records each state of prod/ with its revision."""

    def __init__(self, session: Session, keys: int) -> None:
        self.session, self.keys, self.chance = session, keys, random.Random(1)
        self.staging: Folder = {}
        self.states: list[tuple[int, Folder]] = [(1, {})]

    def promote(self) -> None:
        """Promotes a release that lacks a tenth of the names, and has a constant value for a quarter."""
        names = self.chance.sample(range(self.keys), self.keys - self.keys // 10)
        release = {f"key{name}": f"release {len(self.states)}" if name % 4 else "constant" for name in names}
        surplus = [{"delete": f"staging/{name}"} for name in self.staging.keys() - release.keys()]
        reviewed, self.staging = self.session.write(puts("staging/", release) + surplus)["revision"], release
        self.replace("staging/", reviewed, release)

    def revert(self) -> None:
        self.replace("prod/", *self.states[-2])

    def replace(self, source: str, revision: int, folder: Folder) -> None:
        step = {"copy": source, "to": "prod/", "revision": revision, "replace": True}
        changed, current = self.states[-1]
        if current:
            status, reply = self.session.transact([step], {"key": "prod/", "unchanged_since": changed - 1})
            assert status == HTTPStatus.PRECONDITION_FAILED, f"an outdated condition has passed: {reply}"
        reply = self.session.write([step], {"key": "prod/", "unchanged_since": changed})
        assert reply["results"] == [counts(folder, current)], f"expected {counts(folder, current)}: {reply}"
        self.states.append((reply["revision"], folder))


def promotions(options: argparse.Namespace) -> None:
    with cluster(options.revgate, 0) as members, contextlib.closing(Session(members)) as session:
        mirrors = [Mirror(members, number) for number in range(options.mirrors)]
        readers = [Reader(members, number) for number in range(options.readers)]
        observers: list[Mirror | Reader] = [*mirrors, *readers]
        promoter, began = Promoter(session, options.keys), time.monotonic()
        kill_rounds = {(kill + 1) * options.rounds // (options.kills + 1) for kill in range(options.kills)}
        kills: list[Future[None]] = []
        with background([observer.run for observer in observers]), ThreadPoolExecutor(1) as killer:
            until(lambda: all(observer.sightings for observer in observers), "all mirrors and readers have begun")
            for number in range(options.rounds):
                if number in kill_rounds:
                    if kills:
                        kills[-1].result()
                    kills.append(killer.submit(crash, members, len(kills) % 2 == 0))
                if number % 3 == 2:
                    promoter.revert()
                else:
                    promoter.promote()
            for kill in kills:
                kill.result()
            last = promoter.states[-1][0]
            until(lambda: all(mirror.revision() >= last for mirror in mirrors), "all mirrors have the last revision")
        expected = [Sighting.of(*state) for state in promoter.states]
        for observer in observers:
            for seen in observer.sightings:
                state = expected[bisect.bisect_right(expected, seen.revision, key=lambda each: each.revision) - 1]
                assert seen.digest == state.digest, f"a {type(observer).__name__} has a mixed state at {seen.revision}"
        assert all(set(expected[1:]) <= set(mirror.sightings) for mirror in mirrors), "a mirror has missed a revision"
    mirrored, listed = (sum(len(each.sightings) for each in group) for group in (mirrors, readers))
    print(
        f"{options.rounds} promotions and reverts in {time.monotonic() - began:.0f} s, {len(kills)} kills, "
        f"{session.repetitions} repeated requests: no mixed state in {mirrored} states of mirrors and {listed} lists, "
        "equal hashes"
    )


class Sampler:
    """The highest anonymous memory of each member."""

    def __init__(self, members: list[Member]) -> None:
        self.members = members
        self.before_kib = self.peak_kib = [anonymous_kib(member) for member in members]

    def run(self, stop: threading.Event) -> None:
        while not stop.wait(SAMPLE_SECONDS):
            self.peak_kib = list(map(max, self.peak_kib, map(anonymous_kib, self.members), strict=True))

    def __str__(self) -> str:
        growth = max(peak - before for peak, before in zip(self.peak_kib, self.before_kib, strict=True))
        return f"peak memory {max(self.peak_kib) / 1024:.0f} MiB (+{growth / 1024:.1f})"


class Writer:
    """A client that puts one key again and again, and records each wait."""

    def __init__(self, member: Member) -> None:
        self.session = Session([member])
        self.waits: list[float] = []

    def run(self, stop: threading.Event) -> None:
        with contextlib.closing(self.session):
            while not stop.is_set():
                began = time.monotonic()
                self.session.write(puts("", {"other": ""}))
                self.waits.append(time.monotonic() - began)


def load(session: Session, prefix: str, keys: int, value_bytes: int) -> None:
    per_request = max(LOADED_BYTES_PER_REQUEST // (value_bytes + STEP_OVERHEAD_BYTES), 1)
    for numbers in itertools.batched(range(keys), per_request, strict=False):
        # Random values, because the log compresses its entries.
        session.write(puts(prefix, {f"{number:07}": os.urandom(value_bytes // 2).hex() for number in numbers}))


def settle(members: list[Member]) -> None:
    """Waits until each member has applied all writes, and has written them to its data file."""
    for member in members:
        Client(member.port).revision()
        Client(member.port).call("maintenance/hash")


def measure(members: list[Member], label: str, step: Json) -> Json | None:
    """Prints the figures of a step. Returns its result, or None if it is refused for its size."""
    settle(members)
    leader = next(member for member in members if Client(member.port).is_leader())
    sampler, writer = Sampler(members), Writer(leader)
    with contextlib.closing(Session([leader])) as session, background([sampler.run, writer.run]):
        until(lambda: writer.waits, "the other writer has begun")
        began = time.monotonic()
        status, reply = session.transact([step])
        seconds = time.monotonic() - began
        settle(members)
    figures = f"{seconds * 1e3:.0f} ms, {sampler}, longest wait of another writer {max(writer.waits) * 1e3:.0f} ms"
    if status == HTTPStatus.REQUEST_ENTITY_TOO_LARGE:
        print(f"{label}: refused with {reply['keys']} keys and {reply['bytes']} bytes, {figures}", flush=True)
        assert seconds <= REFUSAL_SECONDS_MAX, "the refusal took too long"
        assert not fetch_json(f"{leader.url}/kv/{step['to']}?limit=1")["count"], "a refused step has written keys"
        return None
    assert status == HTTPStatus.OK, reply
    print(f"{label}: {figures}", flush=True)
    result: Json = reply["results"][0]
    return result


def sizes(options: argparse.Namespace) -> None:
    for memory_mib in dict.fromkeys([0, options.memory_mib]):
        print(f"Limit of {memory_mib} MiB" if memory_mib else "No memory limit")
        for keys in options.keys:
            with cluster(options.revgate, memory_mib) as members, contextlib.closing(Session(members)) as session:
                load(session, "a/", keys, options.value_bytes)
                for verb, destination in ("copy", "b/"), ("move", "c/"):
                    result = measure(members, f"  {verb} of {keys} keys", {verb: "a/", "to": destination})
                    assert result["created"] == keys if result else memory_mib, f"unexpected result: {result}"
        for keys, value_bytes in (COPIED_KEYS_MAX + 1, 0), (COPIED_MIB_MAX + 1, 1 << 20):
            with cluster(options.revgate, memory_mib) as members, contextlib.closing(Session(members)) as session:
                load(session, "a/", keys, value_bytes)
                result = measure(members, f"  copy of {keys} keys of {value_bytes} bytes", {"copy": "a/", "to": "b/"})
                assert result is None, "a copy above the limit has passed"


class Shuffler:
    """A client that copies and moves its own folders, and keeps a model of their values and versions."""

    def __init__(self, members: list[Member], number: int) -> None:
        self.session, self.chance = Session(members, number % MEMBERS), random.Random(number)
        self.folders: dict[str, Folder] = {f"stress/{number}/{name}/": {} for name in range(FOLDERS_PER_CLIENT)}
        self.versions: dict[str, int] = {}
        self.revisions: list[int] = []
        self.session.write(self.change(next(iter(self.folders))))

    def set(self, prefix: str, folder: Folder) -> None:
        before, self.folders[prefix] = self.folders[prefix], folder
        for name in before.keys() - folder.keys():
            del self.versions[prefix + name]
        for name, _ in folder.items() - before.items():
            self.versions[prefix + name] = self.versions.get(prefix + name, 0) + 1

    def change(self, prefix: str) -> list[Json]:
        """Returns a put of a new value, and adds it to the model."""
        change = {str(self.chance.randrange(KEYS_PER_FOLDER)): f"value {self.chance.random()}"}
        self.set(prefix, self.folders[prefix] | change)
        return puts(prefix, change)

    def step(self) -> None:
        source = self.chance.choice([prefix for prefix, folder in self.folders.items() if folder])
        destination = self.chance.choice([prefix for prefix in self.folders if prefix != source])
        expected = counts(self.folders[source], self.folders[destination])
        self.set(destination, self.folders[source])
        if self.chance.random() < MOVED_SHARE:
            steps: list[Json] = [{"move": source, "to": destination, "replace": True}]
            self.set(source, {})
        else:
            # The put keeps the folders different, and makes a transaction that ran twice visible in the version.
            steps = [{"copy": source, "to": destination, "replace": True}, *self.change(source)]
        reply = self.session.write(steps)
        assert reply["results"][0] == expected, f"expected {expected} for {steps}: {reply}"
        self.revisions.append(reply["revision"])

    def run(self, count: int) -> None:
        with contextlib.closing(self.session):
            for _ in range(count):
                self.step()

    def entries(self) -> Iterator[tuple[str, str, int]]:
        for prefix, folder in self.folders.items():
            yield from ((prefix + name, value, self.versions[prefix + name]) for name, value in folder.items())


def stress(options: argparse.Namespace) -> None:
    with cluster(options.revgate, options.memory_mib) as members, ThreadPoolExecutor(options.clients) as pool:
        clients = [Shuffler(members, number) for number in range(options.clients)]
        first, began = Client(members[0].port).revision() + 1, time.monotonic()
        shares = [len(range(number, options.writes, options.clients)) for number in range(options.clients)]
        running = [pool.submit(client.run, share) for client, share in zip(clients, shares, strict=True)]

        def is_halfway() -> bool:
            done = sum(len(client.revisions) for client in clients)
            return done >= options.writes // 2 or any(task.done() and task.exception() for task in running)

        until(is_halfway, "half of the writes are done", seconds=float("inf"))
        crash(members, is_leader=True)
        for task in running:
            task.result()
        seconds = time.monotonic() - began
        revisions = sorted(revision for client in clients for revision in client.revisions)
        assert revisions == list(range(first, first + options.writes)), "each write must take exactly one revision"
        expected = sorted(entry for client in clients for entry in client.entries())
        for member in members:
            with contextlib.closing(Session([member])) as session:
                revision, entries = session.entries("stress/")
            assert revision == revisions[-1], f"{member.name} has further revisions"
            found = [(entry["key"], entry["value"], entry["version"]) for entry in entries]
            assert found == expected, f"{member.name} differs from the model: {sorted(set(found) ^ set(expected))[:5]}"
        memory_mib = max(map(anonymous_kib, members)) / 1024
    print(
        f"{options.writes} copies and moves from {options.clients} clients: {options.writes / seconds:.0f}/s, "
        f"{sum(client.session.repetitions for client in clients)} repeated requests, {memory_mib:.0f} MiB at the end, "
        f"{len(expected)} keys as in the model, equal hashes"
    )


def main() -> None:
    parser = argparse.ArgumentParser(
        "benches/run folders", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("revgate", type=os.path.abspath)
    parts = parser.add_subparsers(required=True)
    promoting, sizing, stressing = (parts.add_parser(name) for name in ("promotions", "sizes", "stress"))
    promoting.set_defaults(run=promotions)
    promoting.add_argument("--rounds", type=int, default=1_000, help="promotions and reverts")
    promoting.add_argument("--keys", type=int, default=300)
    promoting.add_argument("--mirrors", type=int, default=20)
    promoting.add_argument("--readers", type=int, default=3)
    promoting.add_argument("--kills", type=int, default=20)
    sizing.set_defaults(run=sizes)
    sizing.add_argument("--keys", type=int, nargs="+", default=[1_000, 10_000, 100_000])
    sizing.add_argument("--value-bytes", type=int, default=100)
    stressing.set_defaults(run=stress)
    stressing.add_argument("--writes", type=int, default=100_000)
    stressing.add_argument("--clients", type=int, default=200)
    for limited in sizing, stressing:
        limited.add_argument("--memory-mib", type=int, default=128, help="the limit of each member; 0 for none")
    options = parser.parse_args()
    options.run(options)


if __name__ == "__main__":
    main()
