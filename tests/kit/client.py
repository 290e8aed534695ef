"""HTTP requests, polling, and a client of the JSON API that etcd and revgate share."""

import base64
import contextlib
import http.client
import json
import re
import socket
import ssl
import threading
import time
from collections.abc import Callable, Iterator
from typing import Any, NamedTuple
from urllib.parse import urlsplit

from kit.launcher import HOST, POLL_SECONDS, WAIT_SECONDS_MAX, Unavailable

ALL_KEYS = {"key": "AA==", "range_end": "AA=="}
LONG_TTL = 3600

Json = dict[str, Any]


class RequestFailed(Unavailable, OSError):
    """A request had no successful response."""


class Refused(RequestFailed):
    """The server responded with an error."""

    def __init__(self, path: str, status: int, content: bytes) -> None:
        super().__init__(f"{path}: {status} {content[:600].decode(errors='replace')}")
        self.status, self.code, self.message = status, None, ""
        with contextlib.suppress(ValueError):
            error = json.loads(content)
            if isinstance(error.get("error"), dict):
                error = error["error"]
            self.code, self.message = error.get("code"), error.get("message", "")


class Record(NamedTuple):
    """A stored key or an event. A deletion has version 0."""

    key: str
    value: bytes
    create_revision: int
    mod_revision: int
    version: int
    lease: int

    @staticmethod
    def of(kv: Json) -> Record:
        key, value = (unb64(kv.get(name, "")) for name in ("key", "value"))
        return Record(key.decode(), value, *(int(kv.get(name, 0)) for name in Record._fields[2:]))


def b64(data: str | bytes) -> str:
    return base64.b64encode(data.encode() if isinstance(data, str) else data).decode()


def unb64(text: str) -> bytes:
    return base64.b64decode(text)


def span(key: str) -> Json:
    """Returns the range of a key. A key that ends with a slash stands for all keys below it."""
    return {"key": b64(key), "range_end": b64(key[:-1] + "0")} if key.endswith("/") else {"key": b64(key)}


def put_op(key: str, value: str | bytes = "value", **fields: object) -> Json:
    return {"request_put": {"key": b64(key), "value": b64(value), **fields}}


def delete_op(key: str) -> Json:
    return {"request_delete_range": span(key)}


def revision_of(reply: Json) -> int:
    return int(reply["header"]["revision"])


def until[T](
    condition: Callable[[], T],
    what: str,
    interval: float = POLL_SECONDS,
    seconds: float = WAIT_SECONDS_MAX,
    tolerate: type[Exception] | tuple[type[Exception], ...] = Unavailable,
) -> T:
    """Waits until `condition()` returns a true value, and returns it. The exceptions in `tolerate` count as false."""
    deadline = time.monotonic() + seconds
    while True:
        try:
            if found := condition():
                return found
            last: object = found
        except tolerate as error:
            last = error
        assert time.monotonic() < deadline, f"timed out after {seconds:g} s waiting until {what}; last result: {last!r}"
        time.sleep(interval)


def send(
    url: str,
    method: str = "GET",
    body: Json | str | bytes | None = None,
    headers: dict[str, str] | None = None,
    seconds: float = WAIT_SECONDS_MAX,
    context: ssl.SSLContext | None = None,
) -> http.client.HTTPResponse:
    """Returns a response of any status as soon as it begins. A `context` or the scheme selects TLS."""
    host = urlsplit(url).netloc
    connection = http.client.HTTPConnection(host, timeout=seconds)
    if context or url.startswith("https://"):
        connection = http.client.HTTPSConnection(host, timeout=seconds, context=context)
    content = json.dumps(body) if isinstance(body, dict) else body
    try:
        connection.request(method, url.split(host, 1)[1], content, headers or {})
        return connection.getresponse()
    finally:
        # The descriptor stays open until the response is closed too.
        if connection.sock:
            connection.sock.close()


def fetch(url: str, method: str = "GET", *request: Any, **options: Any) -> bytes:
    """Returns the body of a successful response. Takes the arguments of `send`."""
    path = urlsplit(url).path
    try:
        with send(url, method, *request, **options) as response:
            content = response.read()
    except (OSError, http.client.HTTPException) as error:
        raise RequestFailed(f"{path}: {error!r}") from error
    is_created = response.status == http.HTTPStatus.CREATED and method != "GET" and not path.startswith("/v3/")
    if response.status != http.HTTPStatus.OK and not is_created:
        raise Refused(path, response.status, content)
    return content


def fetch_json(*request: Any, **options: Any) -> Any:
    return json.loads(fetch(*request, **options))


def refusal(call: Callable[..., object], *arguments: object, **fields: object) -> Refused | None:
    """Returns the error of a call, or None if it succeeds."""
    try:
        call(*arguments, **fields)
    except Refused as error:
        return error
    return None


class Client:
    def __init__(self, port: int, headers: dict[str, str] | None = None, seconds: float = WAIT_SECONDS_MAX) -> None:
        self.port, self.headers, self.seconds = port, headers or {}, seconds

    def request(self, verb: str, path: str, body: bytes | None = None, headers: dict[str, str] | None = None) -> bytes:
        return fetch(f"http://{HOST}:{self.port}{path}", verb, body, self.headers | (headers or {}), self.seconds)

    def call(self, method: str, **request: object) -> Json:
        return json.loads(self.request("POST", f"/v3/{method}", json.dumps(request).encode()))

    def as_user(self, name: str, password: str) -> Client:
        token = Client(self.port).call("auth/authenticate", name=name, password=password)["token"]
        return Client(self.port, {"Authorization": token})

    def log_in(self, name: str, password: str) -> None:
        self.headers = self.as_user(name, password).headers

    def put(self, key: str, value: str | bytes = "value", **fields: object) -> int:
        return revision_of(self.call("kv/put", key=b64(key), value=b64(value), **fields))

    def delete(self, key: str) -> int:
        return revision_of(self.call("kv/deleterange", **span(key)))

    def txn(self, *operations: Json) -> int:
        return revision_of(self.call("kv/txn", success=operations))

    def get(self, key: str, **fields: object) -> Record | None:
        kvs = self.call("kv/range", key=b64(key), **fields).get("kvs")
        return Record.of(kvs[0]) if kvs else None

    def records(self, **fields: object) -> list[Record]:
        return [Record.of(kv) for kv in self.call("kv/range", **ALL_KEYS, **fields).get("kvs", [])]

    def revision(self, **fields: object) -> int:
        return revision_of(self.call("kv/range", key="AA==", **fields))

    def compact(self, revision: int) -> None:
        self.call("kv/compaction", revision=revision, physical=True)

    def hash(self) -> tuple[int, int]:
        """Returns the hash of the history, and the compacted revision or 0."""
        reply = self.call("maintenance/hashkv")
        return int(reply["hash"]), max(int(reply.get("compact_revision", 0)), 0)

    def history(self, first: int, last: int) -> list[Record]:
        with contextlib.closing(Watch(self, ALL_KEYS | {"start_revision": first})) as watch:
            return [event for event in watch.wait_for(last) if event.mod_revision <= last]

    def grant(self, ttl: int = LONG_TTL, **fields: object) -> int:
        return int(self.call("lease/grant", TTL=ttl, **fields)["ID"])

    def renew(self, lease: int) -> int:
        """Returns the new TTL, or 0 if the lease has ended."""
        content = self.request("POST", "/v3/lease/keepalive", json.dumps({"ID": lease}).encode())
        if "result" not in (reply := json.loads(content)):
            raise Refused("lease/keepalive", http.HTTPStatus.OK, content)
        return int(reply["result"].get("TTL", 0))

    def granted_ttl(self, lease: int) -> int:
        return int(self.call("lease/timetolive", ID=lease).get("grantedTTL", 0))

    def leases(self) -> set[int]:
        return {int(lease["ID"]) for lease in self.call("lease/leases").get("leases", [])}

    def lock(self, name: str, lease: int) -> str:
        return unb64(self.call("lock/lock", name=b64(name), lease=lease)["key"]).decode()

    def unlock(self, key: str) -> None:
        self.call("lock/unlock", key=b64(key))

    def alarms(self) -> list[tuple[str, int]]:
        found = self.call("maintenance/alarm", action="GET").get("alarms", [])
        return [(alarm["alarm"], int(alarm.get("memberID", 0))) for alarm in found]

    def is_leader(self) -> bool:
        status = self.call("maintenance/status")
        return bool(status.get("leader") == status["header"]["member_id"])

    def metric(self, name: str) -> float:
        match = re.search(rf"^{name} (\S+)$", self.request("GET", "/metrics").decode(), re.MULTILINE)
        assert match, f"the metric {name} is missing"
        return float(match[1])

    def watch_results(self, requests: list[Json], opened: Callable[[socket.socket], object]) -> Iterator[Json]:
        """Creates watches on one stream, and yields its responses until the stream fails."""
        body = "\n".join(json.dumps({"create_request": request}) for request in requests).encode()
        with contextlib.closing(http.client.HTTPConnection(HOST, self.port)) as connection:
            try:
                connection.request("POST", "/v3/watch", body, self.headers)
                opened(connection.sock)
                for line in connection.getresponse():
                    if "result" not in (message := json.loads(line)):
                        raise Unavailable(f"watch: {message}")
                    yield message["result"]
            except (OSError, ValueError, http.client.HTTPException) as error:
                raise Unavailable(f"watch: {error!r}") from error
        raise Unavailable("watch: the stream ended")


class Watch:
    """A stream of watches that a thread reads. It does not connect again."""

    def __init__(self, client: Client, *requests: Json) -> None:
        self.events: list[Record] = []
        self.created = 0
        self.canceled: Json | None = None
        self.error: Unavailable | None = None
        self._sockets: list[socket.socket] = []
        threading.Thread(target=self._read, args=(client, list(requests)), daemon=True).start()
        until(lambda: self.created == len(requests) or self.has_ended(), "the watches are created")

    def _read(self, client: Client, requests: list[Json]) -> None:
        try:
            for result in client.watch_results(requests, self._sockets.append):
                self.events += [Record.of(event["kv"]) for event in result.get("events", [])]
                if result.get("canceled"):
                    self.canceled = result
                elif result.get("created"):
                    self.created += 1
        except Unavailable as error:
            self.error = error

    def has_ended(self) -> bool:
        return bool(self.canceled or self.error)

    def wait_for(self, revision: int) -> list[Record]:
        """Returns all events once the given revision has arrived."""

        def has_arrived() -> bool:
            return bool(self.events) and self.events[-1].mod_revision >= revision

        until(lambda: has_arrived() or self.has_ended(), f"the watch has revision {revision}")
        assert has_arrived(), f"the watch ended before revision {revision}: {self.canceled or self.error}"
        return list(self.events)

    def close(self) -> None:
        for each in self._sockets:
            with contextlib.suppress(OSError):
                each.shutdown(socket.SHUT_RDWR)
