"""Sends random writes to a cluster, and records them in the model."""

import contextlib
import datetime
import http.client
import itertools
import json
import random
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from threading import Event

from kit.client import Json, b64, revision_of
from kit.launcher import HOST, POLL_SECONDS, Unavailable
from model import Acknowledgement, Change, Lifetime, Model, Revision, Window
from store import Member

KEYS = [f"app/{group}/{number}" for group in range(8) for number in range(12)]
WRITERS = 3
PAUSE_SECONDS_MAX = 0.03
SHORT_TTL = 2
LONG_TTL = 3600
HISTORY_REVISIONS = 20


class Workload:
    def __init__(self, members: list[Member], rng: random.Random) -> None:
        self.members, self.model, self.rng = members, Model(), rng
        self.serials = itertools.count(1)
        self.compactions = 0
        # The highest revision in any response.
        self.floor = 1
        self.stop = Event()

    @contextlib.contextmanager
    def running(self) -> Iterator[None]:
        """Runs the writers and the watch. Stops the members at the end, which ends open requests."""
        with ThreadPoolExecutor(WRITERS + 1) as pool:
            runs = [pool.submit(Writer(self, random.Random(self.rng.random())).run) for _ in range(WRITERS)]
            runs.append(pool.submit(self.watch))
            try:
                yield
            finally:
                self.stop.set()
                for member in self.members:
                    member.stop()
                for run in runs:
                    run.result()

    def watch(self) -> None:
        for member in itertools.cycle(self.members):
            if self.stop.wait(POLL_SECONDS):
                return
            connection = http.client.HTTPConnection(HOST, member.port)
            with contextlib.closing(connection), contextlib.suppress(OSError, http.client.HTTPException):
                connection.request("GET", f"/kv/?watch&since={self.model.watched}")
                response = connection.getresponse()
                assert response.status != http.HTTPStatus.GONE, "the watch fell behind the compaction"
                self.record(json.loads(line) for line in response if line.endswith(b"\n"))

    def record(self, events: Iterator[Json]) -> None:
        changes = []
        for event in events:
            if event.get("type") not in ("put", "delete"):
                continue
            value = event["value"].encode() if event["type"] == "put" else None
            changes.append(Change(event["key"], value, int(event.get("lease", 0))))
            if not event.get("more"):
                milliseconds = round(datetime.datetime.fromisoformat(event["time"]).timestamp() * 1000)
                self.model.record(event["revision"], Revision(changes, milliseconds))
                changes = []


class Writer:
    def __init__(self, workload: Workload, rng: random.Random) -> None:
        self.shared, self.model, self.rng = workload, workload.model, rng
        self.leases: list[int] = []
        self.accounts: list[str] = []

    def run(self) -> None:
        weights = {self.put: 50, self.delete: 8, self.delete_folder: 1, self.transact: 20, self.grant_lease: 5}
        weights |= {self.revoke_lease: 2, self.add_account: 2, self.delete_account: 2, self.compact: 1}
        seeds = self.rng
        while not self.shared.stop.wait(seeds.uniform(0, PAUSE_SECONDS_MAX)):
            # Each operation has its own generator, so that a failed request changes no later choice.
            self.rng = random.Random(seeds.random())
            with contextlib.suppress(Unavailable):
                self.rng.choices(list(weights), list(weights.values()))[0]()

    def call(self, method: str, **request: object) -> Json:
        reply = self.rng.choice(self.shared.members).call(method, **request)
        self.shared.floor = max(self.shared.floor, revision_of(reply))
        return reply

    def write(self, changes: list[Change], method: str, **request: object) -> None:
        sent = time.time()
        reply = self.call(method, **request)
        if reply.get("succeeded") or reply.get("deleted") or method == "kv/put":
            self.model.acknowledgements.append(Acknowledgement(revision_of(reply), changes, sent, time.time()))

    def new_version(self, key: str, lease: int) -> tuple[Change, Json]:
        size = self.rng.choice((0, 10, 10, 100, 100, 100, 3000))
        value = self.rng.randbytes(size).hex().encode()
        return Change(key, value, lease), {"key": b64(key), "value": b64(value), "lease": lease}

    def any_lease(self) -> int:
        return self.rng.choice(self.leases[-4:]) if self.leases and self.rng.random() < 0.2 else 0

    def put(self) -> None:
        change, request = self.new_version(self.rng.choice(KEYS), self.any_lease())
        self.write([change], "kv/put", **request)

    def delete(self) -> None:
        key = self.rng.choice(KEYS)
        self.write([Change(key, None)], "kv/deleterange", key=b64(key))

    def delete_folder(self) -> None:
        folder = self.rng.choice(KEYS).rpartition("/")[0]
        self.write([], "kv/deleterange", key=b64(f"{folder}/"), range_end=b64(f"{folder}0"))

    def transact(self) -> None:
        guard, deleted, *written = self.rng.sample(KEYS, self.rng.randint(3, 7))
        versions = [self.new_version(key, self.any_lease()) for key in written]
        steps = [{"request_put": request} for _, request in versions]
        steps.append({"request_delete_range": {"key": b64(deleted)}})
        exists = {"key": b64(guard), "target": "VERSION", "result": "GREATER", "version": 0}
        self.write([change for change, _ in versions], "kv/txn", compare=[exists], success=steps)

    def create(self, fact: tuple, method: str, **request: object) -> None:
        life = self.model.lifetimes[fact] = Lifetime(Window(self.shared.floor))
        life.created.latest = revision_of(self.call(method, **request))

    def remove(self, facts: list[tuple], method: str, **request: object) -> None:
        window = Window(self.shared.floor)
        for fact in facts:
            self.model.lifetimes[fact].removed = window
        window.latest = revision_of(self.call(method, **request))

    def grant_lease(self) -> None:
        """Grants a lease with a key of its own, whose deletion shows the revision at which the lease ended."""
        lease, floor = next(self.shared.serials), self.shared.floor
        try:
            self.create(("lease", lease), "lease/grant", ID=lease, TTL=self.rng.choice((SHORT_TTL, LONG_TTL)))
        finally:
            self.model.lifetimes["lease", lease].removed.earliest = floor
        change, request = self.new_version(f"lease/{lease}", lease)
        self.write([change], "kv/put", **request)
        self.leases.append(lease)

    def revoke_lease(self) -> None:
        if self.leases:
            self.call("lease/revoke", ID=self.leases.pop(self.rng.randrange(len(self.leases))))

    def add_account(self) -> None:
        name = f"account-{next(self.shared.serials)}"
        key = b64(self.rng.choice(KEYS))
        self.create(("role", name), "auth/role/add", name=name)
        self.create(("permission", name, key), "auth/role/grant", name=name, perm={"permType": "READ", "key": key})
        self.create(("user", name), "auth/user/add", name=name, password="secret")
        self.create(("grant", name, name), "auth/user/grant", user=name, role=name)
        self.accounts.append(name)

    def delete_account(self) -> None:
        if self.accounts:
            name = self.accounts.pop(self.rng.randrange(len(self.accounts)))
            self.remove([("user", name), ("grant", name, name)], "auth/user/delete", name=name)
            of_role = [
                fact for fact in list(self.model.lifetimes) if fact[:2] in (("role", name), ("permission", name))
            ]
            self.remove(of_role, "auth/role/delete", role=name)

    def compact(self) -> None:
        self.call("kv/compaction", revision=max(1, self.model.watched - HISTORY_REVISIONS))
        self.shared.compactions += 1
