"""Clients that read and write, and record each response in the model. Failed requests raise `Unavailable`."""

import contextlib
import functools
import itertools
import random
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from threading import Event

from kit.client import b64, unb64
from kit.launcher import Unavailable
from model import Lease, Model, Pair, Response, Write
from supervisor import REQUEST_SECONDS_MAX, Connection, Json, Member, NotSent

# Cold keys are written once, so damage to them stays until it is repaired.
COLD_KEYS = [b"cold/%d/%d" % (group, number) for group in range(4) for number in range(5)]
HOT_KEYS = [b"hot/%d/%d" % (group, number) for group in range(3) for number in range(4)]
KEYS = COLD_KEYS + HOT_KEYS
ALL_KEYS = (b"\0", b"\xff")
PERMANENT_LEASES = (1, 2)
# No lease expires during a run.
LEASE_TTL = 1_000_000
HISTORY_REVISIONS = 40
REQUESTS_PER_SECOND = 60
# Timeout of the requests whose failure has no effect on the verdict.
OPTIONAL_REQUEST_SECONDS = 2
AUTH_READS: list[tuple[str, Json]] = [
    ("auth/status", {}),
    ("auth/user/list", {}),
    ("auth/role/list", {}),
    ("auth/user/get", {"name": "reader"}),
    ("auth/role/get", {"role": "readers"}),
]


def to_pair(kv: Json, is_deletion: bool = False) -> Pair:
    value = None if is_deletion else unb64(kv.get("value", ""))
    numbers = (int(kv.get(name, 0)) for name in ("mod_revision", "create_revision", "version", "lease"))
    return Pair(unb64(kv.get("key", "")), value, *numbers)


def only(key: bytes) -> tuple[bytes, bytes]:
    return key, key + b"\0"


class Workload:
    """The state that the clients of one cluster share."""

    def __init__(self) -> None:
        self.model = Model()
        self.serials = itertools.count(max(PERMANENT_LEASES) + 1)
        self.last_values: dict[bytes, bytes] = {}
        self.leases: dict[int, Lease] = {}
        self.auth_replies: dict[str, Json] = {}
        # The highest revision that a client asked to compact.
        self.compacted = 1
        self.attempts = 0

    def forget_temporary_leases(self) -> None:
        self.leases = {number: self.leases[number] for number in PERMANENT_LEASES}

    @contextlib.contextmanager
    def running(self, members: list[Member], rng: random.Random) -> Iterator[None]:
        """Runs one client for each member."""
        stop = Event()
        with ThreadPoolExecutor(len(members)) as pool:
            clients = [Client(self, member, random.Random(rng.random()), is_optional=True) for member in members]
            runs = [pool.submit(client.run, stop, len(members) / REQUESTS_PER_SECOND) for client in clients]
            try:
                yield
            finally:
                stop.set()
        for run in runs:
            run.result()


class Client:
    def __init__(self, workload: Workload, member: Member, rng: random.Random, is_optional: bool = False) -> None:
        self._shared, self._model, self._rng = workload, workload.model, rng
        seconds = OPTIONAL_REQUEST_SECONDS if is_optional else REQUEST_SECONDS_MAX
        self._name, self._connection = member.name, Connection(member.port, seconds)

    def close(self) -> None:
        self._connection.close()

    def run(self, stop: Event, pause: float) -> None:
        with contextlib.closing(self):
            while not stop.wait(self._rng.uniform(0, 2 * pause)):
                self.send_random_request()

    def send_random_request(self) -> None:
        rng = self._rng
        operations: list[tuple[int, Callable[[], object]]] = [
            (20, lambda: self.put(rng.choice(HOT_KEYS))),
            (4, lambda: self.delete(rng.choice(HOT_KEYS))),
            (10, lambda: self.compare(rng.choice(HOT_KEYS), then_put=True)),
            (8, lambda: self.compare(rng.choice(COLD_KEYS), then_put=False)),
            (16, lambda: self.read(only(rng.choice(KEYS)))),
            (6, lambda: self.read(self._group())),
            (6, lambda: self.read(self._group(), serializable=True)),
            (6, lambda: self.read(self._group(), self._old_revision())),
            (3, lambda: self.watch(self._old_revision())),
            (4, lambda: self.read_lease(rng.choice(list(self._shared.leases)))),
            (3, self.grant_or_revoke),
            (2, lambda: self.read_auth(*rng.choice(AUTH_READS))),
            (1, self.compact),
        ]
        ((_, operation),) = rng.choices(operations, [weight for weight, _ in operations])
        with contextlib.suppress(Unavailable):
            operation()
        self._shared.attempts += 1

    def setup_steps(self) -> list[Callable[[], object]]:
        """Returns the requests that fill all buckets. Each can be repeated after a failure."""
        permission = {"permType": "READ", "key": b64(b"cold/"), "range_end": b64(b"cold0")}
        creations: list[tuple[str, Json]] = [
            ("auth/role/add", {"name": "readers"}),
            ("auth/role/grant", {"name": "readers", "perm": permission}),
            ("auth/user/add", {"name": "reader", "password": "secret"}),
            ("auth/user/grant", {"user": "reader", "role": "readers"}),
            *(("lease/grant", {"ID": number, "TTL": LEASE_TTL}) for number in PERMANENT_LEASES),
        ]
        self._shared.leases = {number: Lease(LEASE_TTL, granted=0) for number in PERMANENT_LEASES}
        return [
            *(functools.partial(self._create, *creation) for creation in creations),
            *(functools.partial(self.put, key, number % 7 == 0) for number, key in enumerate(KEYS)),
            *(functools.partial(self.read_auth, *read) for read in AUTH_READS),
        ]

    def audit(self) -> None:
        """Reads all keys, the history, the leases and the users."""
        self.read(ALL_KEYS)
        self.read(ALL_KEYS, self._shared.compacted)
        self.watch(self._shared.compacted + 1)
        for number in list(self._shared.leases):
            self.read_lease(number)
        for read in AUTH_READS:
            self.read_auth(*read)

    def count_served_keys(self) -> int:
        """Reads all that the member still serves, and returns the number of keys among it."""
        served = 0
        for key in KEYS:
            with contextlib.suppress(Unavailable):
                self.read(only(key))
                served += 1
        with contextlib.suppress(Unavailable):
            self.audit()
        return served

    def read(self, span: tuple[bytes, bytes], revision: int = 0, serializable: bool = False) -> None:
        request: Json = {"key": b64(span[0]), "revision": revision, "serializable": serializable}
        if span != only(span[0]):
            request["range_end"] = b64(span[1])
        floor = 0 if serializable else self._model.floor
        reply = self._connection.call("kv/range", request)
        response = self._response("range", reply, floor)
        response.span, response.read_at = span, revision or response.revision
        response.pairs = [to_pair(kv) for kv in reply.get("kvs", [])]
        if int(reply.get("count", 0)) != len(response.pairs):
            response.fault = f"the count is {reply.get('count', 0)}, but {len(response.pairs)} keys were returned"
        self._model.record(response)

    def put(self, key: bytes, is_large: bool = False) -> None:
        value, lease = self._new_value(is_large), self._rng.choice((0, 0, *PERMANENT_LEASES))
        write, wants_previous = self._model.begin(key, value, lease), self._rng.random() < 0.5
        request = {"key": b64(key), "value": b64(value), "lease": lease, "prev_kv": wants_previous}
        reply = self._send(write, "kv/put", request)
        response = self._response("put", reply, write.floor)
        response.applied, self._shared.last_values[key] = write, value
        if wants_previous:
            response.span, response.read_at = only(key), response.revision - 1
            response.pairs = [to_pair(reply["prev_kv"])] if "prev_kv" in reply else []
        self._model.record(response)

    def delete(self, key: bytes) -> None:
        write = self._model.begin(key, None)
        reply = self._send(write, "kv/deleterange", {"key": b64(key)})
        response = self._response("delete", reply, write.floor)
        if int(reply.get("deleted", 0)):
            response.applied = write
        else:
            self._model.discard(write)
            response.span, response.read_at = only(key), response.revision
        self._model.record(response)

    def compare(self, key: bytes, then_put: bool) -> None:
        """Compares a value. No branch reads the key, because a refused read would hide a wrong branch."""
        expected = self._shared.last_values[key] if self._rng.random() < 0.8 else b"never written"
        request: Json = {"compare": [{"key": b64(key), "target": "VALUE", "value": b64(expected)}]}
        if then_put:
            value = self._new_value()
            write = self._model.begin(key, value, 0, expected)
            request["success"] = [{"request_put": {"key": b64(key), "value": b64(value)}}]
            reply = self._send(write, "kv/txn", request)
        else:
            write = Write(key, None, 0, self._model.floor, expected)
            # A transaction without any operation would count as serializable.
            request["success"] = [{"request_range": {"key": b64(b"absent")}}]
            reply = self._connection.call("kv/txn", request)
        response = self._response("txn", reply, write.floor)
        if not reply.get("succeeded"):
            response.rejected = write
            if then_put:
                self._model.discard(write)
        elif then_put:
            response.applied, self._shared.last_values[key] = write, value
        else:
            response.confirmed = write
        self._model.record(response)

    def watch(self, start: int) -> None:
        """Replays the history from a revision up to the newest acknowledged one."""
        last = self._model.floor
        if start > last:
            return
        response = Response(f"{self._name} watch from {start}", watch_from=start)
        request = {"key": "AA==", "range_end": "AA==", "start_revision": start, "prev_kv": self._rng.random() < 0.5}
        try:
            with self._connection.watch(request) as messages:
                for message in messages:
                    if "result" not in message or message["result"].get("canceled"):
                        raise Unavailable(f"the watch ended: {message}")
                    for event in message["result"].get("events", []):
                        response.events.append(to_pair(event["kv"], event.get("type") == "DELETE"))
                        response.pairs += [to_pair(event["prev_kv"])] if "prev_kv" in event else []
                    if response.events and response.events[-1].mod_revision >= last:
                        return
            raise Unavailable("the watch ended early")
        finally:
            if response.events:
                self._model.record(response)

    def compact(self) -> None:
        revision = self._model.floor - HISTORY_REVISIONS
        if revision > self._shared.compacted:
            self._shared.compacted = revision
            self._connection.call("kv/compaction", {"revision": revision})

    def grant_or_revoke(self) -> None:
        leases = self._shared.leases
        temporary = [number for number in list(leases) if number not in PERMANENT_LEASES]
        if temporary and self._rng.random() < 0.5:
            number = self._rng.choice(temporary)
            leases[number].revoke_sent = min(leases[number].revoke_sent, time.monotonic())
            self._connection.call("lease/revoke", {"ID": number})
            leases[number].revoked = time.monotonic()
        else:
            number = next(self._shared.serials)
            self._connection.call("lease/grant", {"ID": number, "TTL": LEASE_TTL + number})
            leases[number] = Lease(LEASE_TTL + number, granted=time.monotonic())

    def read_lease(self, number: int) -> None:
        sent = time.monotonic()
        reply = self._connection.call("lease/timetolive", {"ID": number})
        granted_ttl = None if int(reply.get("TTL", 0)) == -1 else int(reply.get("grantedTTL", 0))
        fault = self._shared.leases[number].fault(granted_ttl, sent, time.monotonic())
        self._model.record(Response(f"{self._name} lease {number}", fault=fault))

    def read_auth(self, method: str, request: Json) -> None:
        """Compares users and roles, which never change, with the first response."""
        reply = self._connection.call(method, request)
        del reply["header"]
        expected = self._shared.auth_replies.setdefault(method, reply)
        fault = None if reply == expected else f"{reply} instead of {expected}"
        self._model.record(Response(f"{self._name} {method}", fault=fault))

    def _create(self, method: str, request: Json) -> None:
        try:
            self._connection.call(method, request)
        except Unavailable as error:
            if "already exists" not in str(error):
                raise

    def _send(self, write: Write, method: str, request: Json) -> Json:
        try:
            return self._connection.call(method, request)
        except NotSent:
            self._model.discard(write)
            raise

    def _response(self, operation: str, reply: Json, floor: int) -> Response:
        return Response(f"{self._name} {operation}", int(reply["header"].get("revision", 0)), floor)

    def _new_value(self, is_large: bool = False) -> bytes:
        size = self._rng.randint(4200, 9000) if is_large or self._rng.random() < 0.04 else self._rng.randint(1, 300)
        content = self._rng.randbytes(size)
        # The log stores large text in compressed form.
        return b"%d:" % next(self._shared.serials) + (content.hex().encode()[:size] if size % 2 else content)

    def _group(self) -> tuple[bytes, bytes]:
        prefix = self._rng.choice(KEYS)[:-1]
        return prefix, prefix + b"\xff"

    def _old_revision(self) -> int:
        return max(self._shared.compacted + 1, self._model.floor - self._rng.randrange(HISTORY_REVISIONS))
