"""A client of revgate in one file, for Python 3.10 and its standard library. clients/python/README.md is the manual.

As a program, it prints the states of a folder: python3 mirror.py settings/
"""

from __future__ import annotations

import base64
import contextlib
import copy
import itertools
import json
import logging
import math
import os
import random
import secrets
import ssl
import sys
import threading
import time
import weakref
from collections.abc import Callable, Generator, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from http import HTTPStatus
from http.client import HTTPConnection, HTTPException, HTTPResponse, HTTPSConnection
from pathlib import Path
from typing import Any, NamedTuple, TypeVar
from urllib.error import HTTPError
from urllib.parse import SplitResult, quote, urlencode, urlsplit
from urllib.request import Request, urlopen

# The server confirms a mirror's state at this interval. After a longer silence, the connection counts as lost.
PROGRESS = "1s"
SILENCE_SECONDS = 4
PAUSE_SECONDS_MIN = 0.25
PAUSE_SECONDS_MAX = 4
# A connection that was idle for longer may be broken without a sign, which would leave the outcome of a write unknown.
_IDLE_SECONDS_MAX = 2
_IDLE_CONNECTIONS_MAX = 32
# Time for removing a key after an exception, such as Ctrl+C.
_CLEANUP_SECONDS = 3
# Limits of the server: the longest wait of one request, and the longest TTL of a place in the queue of a lock.
_WAIT_SECONDS_MAX = 600
_QUEUE_SECONDS_MAX = 10
_NETWORK_ERRORS = (OSError, HTTPException, ValueError)

_log = logging.getLogger("revgate")
_Kept = TypeVar("_Kept", bound="_KeptKey")
Value = str | bytes
Steps = Sequence[Mapping[str, object]]


class RevgateError(Exception):
    """A call has failed. `status` is None without a response. `problem` is the server's whole error object."""

    def __init__(self, code: str, detail: str, status: int | None = None, problem: Any = None) -> None:
        super().__init__(code, detail, status, problem)
        self.code, self.detail, self.status = code, detail, status
        self.problem: Mapping[str, Any] = problem or {}
        self._is_wrong_password = False

    def __str__(self) -> str:
        return f"{self.code}: {self.detail}"


class Refused(RevgateError):
    """Nothing was written."""


class OutcomeUnknown(RevgateError):
    """The write may or may not have happened."""


@dataclass(frozen=True)
class Entry:
    key: str
    value: bytes
    revision: int
    created: int
    version: int
    lease: str | None

    @property
    def text(self) -> str:
        return self.value.decode()


class Listing(NamedTuple):
    entries: list[Entry]
    revision: int


class Committed(NamedTuple):
    revision: int
    results: list[Any]


@dataclass(frozen=True)
class State:
    # The folder at `revision`. The mapping changes when you take the next state.
    keys: Mapping[str, bytes]
    # 0 until the folder was read.
    revision: int
    # Why the store may have moved on, or None if the state is current.
    stale: str | None
    # The revision of each key, for `if_revision`. It changes together with `keys`.
    revisions: Mapping[str, int] = field(default_factory=dict, repr=False, compare=False)


class Client:
    """Calls the members of one cluster, or a proxy. Threads may share a client. All times are seconds."""

    def __init__(
        self,
        endpoints: str | Sequence[str],
        *,
        user: str | None = None,
        password: str | None = None,
        token: str | None = None,
        token_file: str | os.PathLike[str] | None = None,
        timeout: float = 10,
        tls: ssl.SSLContext | str | os.PathLike[str] | None = None,
    ) -> None:
        if (user is None) != (password is None) or [user, token, token_file].count(None) < 2:
            raise ValueError("give a user with a password, or a token, or a token_file")
        if not 0 < timeout < math.inf:
            raise ValueError("timeout must be a positive number of seconds")
        self._transport = _Transport(endpoints, tls)
        self._credentials = _Credentials(user, password, token, token_file)
        self._timeout, self._stop = timeout, threading.Event()

    def __enter__(self) -> Client:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Closes the idle connections. Held keys and locks have their own `release`."""
        self._transport.close()

    def get(self, key: str) -> Entry | None:
        with _unless("not_found"):
            return _entry(self._read(_Request("GET", _url("/kv", key=key, meta=""))))
        return None

    def put(self, key: str, value: Value, *, if_revision: int | None = None, ttl: float | None = None) -> int:
        """Returns the new revision. With `if_revision=0`, the key must not exist."""
        return self._write("put", key, if_revision, value=_bytes(value), ttl=ttl).revision

    def delete(self, key: str, *, if_revision: int | None = None) -> bool:
        """Returns True if the key existed."""
        return bool(self._write("delete", key, if_revision).results[0]["deleted"])

    def add(self, key: str, amount: int = 1, *, ttl: float | None = None) -> int:
        """Returns the sum. The TTL applies only if the call creates the key."""
        return int(self._write("add", key, None, value=str(amount), ttl=ttl).results[0].value)

    def update(self, key: str, change: Callable[[bytes | None], Value], *, ttl: float | None = None) -> Entry:
        """Writes `change(old value)`, and begins again if another client has written first."""
        retries = _Retries(self._timeout)
        while True:
            old = self.get(key)
            value = _bytes(change(old.value if old else None))
            lease = old.lease if old and ttl is None else None
            try:
                revision, results = self._write("put", key, _revision_of(old), value=value, ttl=ttl, lease=lease)
            except Refused as error:
                if error.code == "changed" and retries.pause():
                    continue
                raise
            created, version = (old.created, old.version + 1) if old else (revision, 1)
            return Entry(key, value, revision, created, version, results[0].get("lease", lease))

    def list(self, prefix: str) -> Listing:
        """Returns all keys that start with `prefix`, at one revision."""
        retries = _Retries(self._timeout)
        while True:
            try:
                pages = [self._read(_Request("GET", _url("/kv", prefix=prefix)))]
                while query := pages[-1].get("next"):
                    pages.append(self._read(_Request("GET", f"/kv{query}")))
                return Listing([_entry(item) for page in pages for item in page["keys"]], pages[0]["revision"])
            except Refused as error:
                if error.code != "compacted" or not retries.pause():
                    raise

    def transaction(self, steps: Steps, conditions: Steps = ()) -> Committed:
        """Applies all steps if all conditions hold. They have the form of `do` and `if` in docs/keys.md."""
        body = {"if": [_encoded(item) for item in conditions], "do": [_encoded(item) for item in steps]}
        request = _Request("POST", "/kv", _json(**body))
        if all("get" in step for step in body["do"]):
            reply = self._read(request)
        else:
            # A key never returns to a revision, so only one of two attempts can succeed. It can be missing twice.
            written = {step.get(verb) for step in body["do"] for verb in ("put", "add", "delete")} - {None, ""}
            is_guarded = any(item.get("revision") and item.get("key") in written for item in body["if"])
            reply = self._call(request, tries=2 if is_guarded else 1)
        return Committed(reply["revision"], [_result(item) for item in reply["results"]])

    def mirror(self, prefix: str, *, stop: threading.Event | None = None) -> Generator[State, None, None]:
        """Yields the states of `Mirror` until `stop` is set. Raises `Refused` if a retry cannot succeed."""
        yield from _ClientMirror(self, prefix, stop or threading.Event())

    def hold(self, key: str, value: Value, *, ttl: float = 10) -> Held:
        """Writes a key, and keeps it alive until `release`."""
        return Held(self, key, value, ttl)

    def lock(self, name: str, *, holder: Value = "", ttl: float = 10, wait: float | None = None) -> Lock:
        """Waits for a lock, by default without a limit. After `wait`, raises `Refused` with the code `locked`."""
        return Lock(self, name, holder, ttl, math.inf if wait is None else wait)

    def _within(self, seconds: float, stop: threading.Event | None = None) -> Client:
        """Returns a view of this client whose calls also give up after `seconds`, or when `stop` is set."""
        view = copy.copy(self)
        view._timeout, view._stop = min(seconds, self._timeout), stop or threading.Event()
        return view

    def _read(self, request: _Request) -> Any:
        """Sends a request that changes no key."""
        try:
            return self._call(request, tries=math.inf)
        except OutcomeUnknown as error:
            raise Refused(*error.args) from None

    def _write(self, verb: str, key: str, revision: int | None, **fields: object) -> Committed:
        # A transaction is a POST. A proxy such as nginx repeats a PUT or a DELETE after it has lost the response.
        return self.transaction(*_single_step(verb, key, revision, fields))

    def _call(self, request: _Request, tries: float) -> Any:
        """Repeats a request until the timeout, or until `tries` attempts have had an unknown outcome.

        An infinite number marks an idempotent request, whose refusal is the whole truth even after such an attempt.
        """
        retries, unknown = _Retries(self._timeout, self._stop), None
        is_idempotent, share = tries == math.inf, self._timeout / 3
        while True:
            endpoint, left, began = self._transport.current, retries.seconds_left(), time.monotonic()
            # A member that hangs must leave time for the others, unless no other attempt may follow.
            seconds = request.wait_seconds or (left if tries == 1 else min(left, share))
            try:
                with self._open(endpoint, request, min(left, share), seconds) as response:
                    return _reply(response)
            except RevgateError as error:
                if isinstance(error, OutcomeUnknown):
                    unknown, tries = unknown or error, tries - 1
                if error.code == "silent" and request.wait_seconds:
                    raise
                if _is_temporary(error):
                    self._transport.leave(endpoint)
                    # All members may be slow, as for a login.
                    if time.monotonic() - began >= share:
                        share *= 2
                    if tries and retries.pause():
                        continue
                elif is_idempotent:
                    raise
                raise (unknown or error) from None

    @contextlib.contextmanager
    def _open(self, endpoint: SplitResult, request: _Request, setup: float, seconds: float) -> Iterator[HTTPResponse]:
        """Sends a request to one endpoint, and again if that refuses a token that can be replaced."""
        token = None
        with contextlib.ExitStack() as stack:
            for is_last in (False, True):
                token = self._credentials.token(self._transport, endpoint, setup, refused=token)
                headers = {**request.headers, **({"Authorization": f"Bearer {token}"} if token else {})}
                try:
                    exchange = self._transport.open(endpoint, replace(request, headers=headers), setup, seconds)
                    response = stack.enter_context(exchange)
                    break
                except Refused as error:
                    if is_last or error.code != "unauthenticated" or not self._credentials.can_change:
                        raise
            yield response


class _KeptKey:
    """A key that a thread renews until its release."""

    def __init__(self, client: Client, key: str, ttl: float) -> None:
        if not 0 < ttl < math.inf:
            raise ValueError("ttl must be a positive number of seconds")
        self.key, self._client, self._ttl = key, client, math.ceil(ttl)
        self._ended, self._needs_removal = threading.Event(), False

    def __enter__(self: _Kept) -> _Kept:
        return self

    def __exit__(self, kind: object, *_: object) -> None:
        self._release_quietly(_CLEANUP_SECONDS if kind else math.inf)

    def release(self) -> None:
        """Ends the renewals, and deletes the key unless another client has written it."""
        self._release(math.inf)

    def _release(self, seconds: float) -> None:
        self._ended.set()
        try:
            if self._needs_removal:
                self._remove(self._client._within(seconds))
            self._needs_removal = False
        except KeyboardInterrupt:
            # A second Ctrl+C ends the cleanup.
            if seconds > _CLEANUP_SECONDS:
                self._release_quietly(_CLEANUP_SECONDS)
            raise

    def _release_quietly(self, seconds: float) -> None:
        try:
            self._release(seconds)
        except RevgateError as error:
            _log.warning("failed to release %r, which ends with its TTL: %s", self.key, error)

    def _start(self, write: Callable[[], None], *tasks: Callable[[], None]) -> None:
        """Writes the key and starts its threads. Removes what a failed or interrupted write has left."""
        try:
            write()
            for task in tasks:
                threading.Thread(target=task, name=f"revgate {self.key!r}", daemon=True).start()
        except BaseException as error:
            if not (isinstance(error, Refused) and error._is_wrong_password):
                self._release_quietly(_CLEANUP_SECONDS)
            raise

    def _keep(self, pause: float) -> None:
        next_pause = pause
        while not self._ended.wait(next_pause):
            try:
                self._refresh()
                next_pause = pause
            except RevgateError as error:
                next_pause = self._ttl / 10
                if not self._ended.is_set():
                    _log.warning("failed to renew %r: %s", self.key, error)
                if error._is_wrong_password:
                    self._needs_removal = False
                    self._ended.set()

    def _refresh(self) -> None:
        raise NotImplementedError

    def _remove(self, client: Client) -> None:
        raise NotImplementedError


class Held(_KeptKey):
    """A key that exists while this process runs. It has a lease of its own, whose end also stops delayed writes."""

    def __init__(self, client: Client, key: str, value: Value, ttl: float) -> None:
        super().__init__(client, key, ttl)
        self._value, self._lease, self._mutex = b"", str(1 << 62 | secrets.randbits(62)), threading.Lock()
        # None while the outcome of the last write is unknown.
        self._revision: int | None = 0
        self._start(lambda: self.set(value), lambda: self._keep(self._ttl / 3))

    def set(self, value: Value) -> None:
        """Writes another value. After `OutcomeUnknown`, the attempts go on in the background."""
        with self._mutex:
            if self._ended.is_set():
                raise Refused("released", f"{self.key!r} is not held")
            previous, self._value = self._value, _bytes(value)
            try:
                self._store(self._client, overwrites=True)
            except Refused:
                self._value = previous
                raise

    def _refresh(self) -> None:
        client = self._client._within(self._ttl / 2, self._ended)
        if not self._revision or not _renew(client, self.key, self._revision):
            with self._mutex:
                if not self._ended.is_set():
                    self._store(client, overwrites=False)

    def _store(self, client: Client, overwrites: bool) -> None:
        retries, unknown = _Retries(client._timeout, client._stop), None
        while True:
            try:
                entry = client.get(self.key)
                if overwrites or not entry or self._is_own(entry):
                    self._replace(client, entry)
                return
            except RevgateError as error:
                unknown = error if isinstance(error, OutcomeUnknown) else unknown
                may_succeed = error is unknown or error.code in ("changed", "not_found")
                if not (may_succeed and retries.pause()):
                    raise (unknown or error) from None

    def _replace(self, client: Client, entry: Entry | None) -> None:
        """Writes on a condition, so that a delayed write cannot undo a later one."""
        if _revision_of(entry) != self._revision or not entry:
            self._grant(client)
        known, self._revision = self._revision, None
        try:
            written = client._write("put", self.key, _revision_of(entry), value=self._value, lease=self._lease)
            self._revision = written.revision
        except Refused:
            self._revision = known
            raise

    def _is_own(self, entry: Entry) -> bool:
        return entry.lease == self._lease and self._revision in (None, entry.revision)

    def _grant(self, client: Client) -> None:
        """Creates the lease, or renews it."""
        self._needs_removal = True
        with _unless("exists"):
            client._read(_Request("POST", "/v3/lease/grant", _json(ID=self._lease, TTL=self._ttl)))
            return
        client._read(_Request("POST", "/v3/lease/keepalive", _json(ID=self._lease)))

    def _remove(self, client: Client) -> None:
        with self._mutex:
            entry = client.get(self.key)
            # `update` and `add` of other clients keep the lease. A revocation would delete their value.
            if entry and entry.lease == self._lease and self._revision is not None:
                if not _delete(client, self.key, self._revision):
                    return
            with _unless("not_found"):
                client._call(_Request("POST", "/v3/lease/revoke", _json(ID=self._lease)), tries=math.inf)


class Lock(_KeptKey):
    """A lock that this process holds. `lost` is set as soon as it may have ended, and by `release`."""

    def __init__(self, client: Client, name: str, holder: Value, ttl: float, wait: float) -> None:
        super().__init__(client, name, ttl)
        if not wait >= 0:
            raise ValueError("wait must not be negative")
        self.revision, self.lost, self._renewed = 0, self._ended, 0.0
        self._name, self._holder, self._claim = name, _bytes(holder), secrets.token_hex(16)
        # Most locks are released within the first pause, and never need a request of these threads.
        self._start(lambda: self._acquire(time.monotonic() + wait), lambda: self._keep(0.1), self._guard)

    def put(self, key: str, value: Value, *, if_revision: int | None = None, ttl: float | None = None) -> int:
        """Like `Client.put`, but writes only while the lock is held."""
        return self.transaction(*_single_step("put", key, if_revision, {"value": _bytes(value), "ttl": ttl})).revision

    def transaction(self, steps: Steps, conditions: Steps = ()) -> Committed:
        """Like `Client.transaction`, but writes only while the lock is held."""
        try:
            return self._client.transaction(steps, [{"key": self.key, "revision": self.revision}, *conditions])
        except Refused as error:
            if any(entry.get("key") == self.key for entry in error.problem.get("failed", [])):
                self.lost.set()
            raise

    def _acquire(self, end: float) -> None:
        # A member that hangs looks like a long queue. So the client asks again before its place can expire.
        interval = max(min(self._ttl, _QUEUE_SECONDS_MAX) / 3, 1)
        is_queued, self._needs_removal = False, True
        while True:
            try:
                if is_queued:
                    # A read moves on to a member that responds.
                    self._client.get(f"{self._name}/")
                self._ask(self._client, min(max(end - time.monotonic(), 0), _WAIT_SECONDS_MAX), interval)
                is_queued = True
                # A late response leaves too little of the TTL. Another request with the claim renews the lock.
                if self._seconds_until(0.5) > 0:
                    return
            except OutcomeUnknown as error:
                if error.code != "silent" or time.monotonic() > end + self._client._timeout:
                    raise
                is_queued = True
            except Refused as error:
                if error.code == "locked" or not is_queued or error._is_wrong_password:
                    self._needs_removal = False
                    raise
                raise OutcomeUnknown(*error.args) from None

    def _ask(self, client: Client, wait: float, seconds: float | None = None) -> None:
        """Sends the claim. The server continues an earlier request, or leaves the queue when `wait` is over."""
        url = _url("/lock", name=self._name, claim=self._claim, ttl=self._ttl, wait=f"{wait:.3f}")
        self.revision, self._renewed = 0, time.monotonic()
        granted = client._call(_Request("PUT", url, self._holder, wait_seconds=seconds), tries=math.inf)
        self.key, self.revision, self._ttl = granted["key"], granted["revision"], granted["ttl"]

    def _seconds_until(self, fraction: float) -> float:
        """Returns the time until this fraction of the TTL has passed, from the sending of the last renewal."""
        return self._renewed + fraction * self._ttl - time.monotonic()

    def _refresh(self) -> None:
        if self._has_changed(self._seconds_until(0.25)) or self.lost.wait(self._seconds_until(0.25)):
            self.lost.set()
            return
        sent = time.monotonic()
        if _renew(self._client._within(self._ttl / 2, self.lost), self.key, self.revision):
            self._renewed = sent
        else:
            self.lost.set()

    def _has_changed(self, seconds: float) -> bool:
        """Waits for a change of the key. Status 304 and failed requests leave the decision to the next renewal."""
        if seconds <= 0:
            return False
        url = _url("/kv", key=self.key, meta="", wait=f"{min(seconds, _WAIT_SECONDS_MAX):.3f}")
        request = _Request("GET", url, None, {"If-None-Match": str(self.revision)})
        try:
            with self._client._open(self._client._transport.current, request, seconds, seconds + self._ttl / 20):
                return True
        except RevgateError as error:
            if error._is_wrong_password:
                raise
            return error.code == "not_found"

    def _guard(self) -> None:
        """Reports the deadline from a second thread, because a request can hang for longer than its timeout."""
        # The margin allows for the clock of the server, and for a delay of this thread.
        while (seconds := self._seconds_until(0.9)) > 0:
            if self.lost.wait(seconds):
                return
        self.lost.set()

    def _remove(self, client: Client) -> None:
        with _unless("locked"):
            if not self.revision:
                self._ask(client, wait=0)
            _delete(client, self.key, self.revision)


class Mirror:
    """Yields a state after each change, and whenever the state becomes stale or current. Retries after every error.

    `endpoints` is the URL of a proxy, or those of the members. `login` returns a name and a password when needed.
    """

    def __init__(
        self, endpoints: str | Sequence[str], folder: str, login: Callable[[], tuple[str, str]] | None = None
    ) -> None:
        self._urls = [endpoints] if isinstance(endpoints, str) else endpoints
        self._folder, self._login, self._token, self._stop = folder, login, "", threading.Event()
        self._keys: dict[str, bytes] = {}
        self._revisions: dict[str, int] = {}
        self._revision, self._time, self._pause = 0, "", PAUSE_SECONDS_MIN

    def __iter__(self) -> Iterator[State]:
        for url in itertools.cycle(self._urls):
            # Only the time tells a revision from the same number in a restored store. Without one, all keys are read.
            resume = {"since": self._revision if self._time else None, "since_time": self._time}
            try:
                watch = _url("/kv", prefix=self._folder, watch="", initial="", progress=PROGRESS, **resume)
                with self._connect(url.rstrip("/"), watch) as response:
                    yield from self._follow(response)
                reason = "the server has ended the watch"
            except (*_NETWORK_ERRORS, RevgateError) as error:
                reason = self._describe(error)
            if not self._stop.is_set():
                yield self._state(reason)
            if self._stop.wait(self._pause * random.random()):
                return
            self._pause = min(2 * self._pause, PAUSE_SECONDS_MAX)

    def _connect(self, url: str, watch: str) -> contextlib.AbstractContextManager[HTTPResponse]:
        try:
            return self._send(url + watch)
        except HTTPError as error:
            if error.code != HTTPStatus.UNAUTHORIZED or not self._login:
                raise
        name, password = self._login()
        self._token = ""
        with self._send(f"{url}/v3/auth/authenticate", _json(name=name, password=password)) as response:
            self._token = json.load(response)["token"]
        return self._send(url + watch)

    def _send(self, url: str, body: bytes | None = None) -> HTTPResponse:
        request = Request(url, body)
        if self._token:
            request.add_unredirected_header("Authorization", self._token)
        response: HTTPResponse = urlopen(request, timeout=SILENCE_SECONDS)
        return response

    def _describe(self, error: Exception) -> str:
        if isinstance(error, HTTPError):
            with contextlib.suppress(OSError, HTTPException):
                return f"status {error.code}: {error.read(1000).decode(errors='replace').strip()}"
        return repr(error)

    def _follow(self, response: HTTPResponse) -> Iterator[State]:
        pending: list[Any] = []
        is_current = False
        for line in map(json.loads, response):
            if self._stop.is_set():
                return
            if line["type"] == "reset":
                pending, is_current = [], False
                yield self._state("changes are missing: reading the folder again")
            pending.append(line)
            if line.get("more"):
                continue
            if line["type"] == "synced":
                self._keys.clear()
                self._revisions.clear()
            for change in pending:
                self._apply(change)
            pending, self._revision, self._time = [], line["revision"], line.get("time", "")
            is_news = is_current
            if line["type"] == "progress":
                is_news, is_current, self._pause = not is_current, True, PAUSE_SECONDS_MIN
            if is_news:
                yield self._state(None)

    def _apply(self, change: Mapping[str, Any]) -> None:
        key = _name(change)
        if change["type"] == "put":
            self._keys[key], self._revisions[key] = _data(change, "value"), change["revision"]
        elif change["type"] == "delete" and key in self._keys:
            del self._keys[key], self._revisions[key]

    def _state(self, stale: str | None) -> State:
        return State(self._keys, self._revision, stale, self._revisions)


class _ClientMirror(Mirror):
    """A mirror with the connections and credentials of a client."""

    def __init__(self, client: Client, prefix: str, stop: threading.Event) -> None:
        super().__init__([endpoint.geturl() for endpoint in client._transport.endpoints], prefix)
        self._client, self._stop = client, stop

    def _connect(self, url: str, watch: str) -> contextlib.AbstractContextManager[HTTPResponse]:
        return self._client._open(urlsplit(url), _Request("GET", watch), self._client._timeout, SILENCE_SECONDS)

    def _describe(self, error: Exception) -> str:
        if isinstance(error, RevgateError) and not _is_temporary(error):
            # A token file may get a valid token later, and a proxy may get its route back.
            may_rotate = error.code == "unauthenticated" and self._client._credentials.file
            if not may_rotate and not (self._revision and error.code == "unexpected"):
                raise error
        return str(error)


@dataclass(frozen=True, repr=False)
class _Request:
    method: str
    url: str
    body: bytes | None = None
    headers: Mapping[str, str] = field(default_factory=dict)
    # The server may hold the response back. After this time, the call ends without blaming the member.
    wait_seconds: float | None = None


class _Retries:
    """Random pauses that grow, until a deadline."""

    def __init__(self, seconds: float, stop: threading.Event | None = None) -> None:
        self._end, self._reserve, self._pause = time.monotonic() + seconds, seconds / 10, 0.01
        self._stop = stop or threading.Event()

    def seconds_left(self) -> float:
        return max(self._end - time.monotonic(), self._reserve)

    def pause(self) -> bool:
        """Returns False if no time is left for another attempt."""
        seconds, self._pause = self._pause * random.random(), min(2 * self._pause, 0.5)
        spare = self._end - self._reserve - time.monotonic()
        return spare > 0 and not self._stop.wait(min(seconds, spare))


class _Credentials:
    def __init__(self, user: str | None, password: str | None, token: str | None, file: Any) -> None:
        self._login = None if user is None else _json(name=user, password=password)
        self.file = None if file is None else Path(file)
        self.can_change = bool(self._login or self.file)
        self._token = None if token is None else _checked_token(token)
        self._mutex = threading.Lock()
        self._refusal: Refused | None = None

    def token(self, transport: _Transport, endpoint: SplitResult, seconds: float, refused: str | None) -> str:
        """Returns a token, or an empty text if none is needed. Logs in if the current token is the `refused` one."""
        if self.file:
            try:
                return _checked_token(self.file.read_text(errors="replace"))
            except (OSError, ValueError) as error:
                raise Refused("unauthenticated", f"failed to read the token file: {error}") from None
        if self._login and self._token in (None, refused):
            earlier = self._refusal
            if not self._mutex.acquire(timeout=seconds):
                raise Refused("unreachable", "the login of another thread has not ended")
            try:
                # Threads that have waited for a login share its result.
                if self._refusal and self._refusal is not earlier:
                    raise copy.copy(self._refusal)
                if self._token in (None, refused):
                    self._token = self._log_in(transport, endpoint, seconds)
            finally:
                self._mutex.release()
        return self._token or ""

    def _log_in(self, transport: _Transport, endpoint: SplitResult, seconds: float) -> str:
        request = _Request("POST", "/v3/auth/authenticate", self._login)
        try:
            with transport.open(endpoint, request, seconds, seconds) as response:
                return _checked_token(_reply(response).get("token", ""))
        except RevgateError as error:
            if "authentication is not enabled" in error.detail:
                return ""
            if error.code in ("bad_request", "unauthenticated"):
                refusal = Refused("unauthenticated", error.detail, HTTPStatus.UNAUTHORIZED.value)
                refusal._is_wrong_password, self._refusal = True, refusal
                raise refusal from None
            # The request that needs the token was not sent.
            code = "unreachable" if _is_temporary(error) else error.code
            raise Refused(code, f"failed to log in: {error.detail}", error.status) from None


class _Transport:
    """The endpoints and their idle connections. Follows no redirect."""

    def __init__(self, endpoints: str | Sequence[str], tls: ssl.SSLContext | str | os.PathLike[str] | None) -> None:
        urls = endpoints.split(",") if isinstance(endpoints, str) else endpoints
        self.endpoints = [*dict.fromkeys(map(_endpoint, urls))]
        if not self.endpoints:
            raise ValueError("give at least one endpoint")
        schemes = {endpoint.scheme for endpoint in self.endpoints}
        if tls is not None and "http" in schemes:
            raise ValueError("tls needs endpoints that start with https://")
        if "https" in schemes and not isinstance(tls, ssl.SSLContext):
            tls = ssl.create_default_context(cafile=None if tls is None else os.fspath(tls))
        self._tls = tls if isinstance(tls, ssl.SSLContext) else None
        self.current = self.endpoints[0]
        # Each connection has its endpoint and process, and the time of its last use. A forked child needs its own.
        # Threads use only atomic operations of the dictionary, so it needs no mutex.
        self._idle: dict[HTTPConnection, tuple[object, float]] = {}
        weakref.finalize(self, _close_all, self._idle)

    def close(self) -> None:
        _close_all(self._idle)

    def leave(self, endpoint: SplitResult) -> None:
        """Moves on to the next endpoint, unless another thread has done so."""
        if self.current == endpoint:
            self.current = self.endpoints[(self.endpoints.index(endpoint) + 1) % len(self.endpoints)]

    @contextlib.contextmanager
    def open(self, endpoint: SplitResult, request: _Request, setup: float, seconds: float) -> Iterator[HTTPResponse]:
        """Yields a successful response. Allows `setup` seconds to connect, and `seconds` for each later silence."""
        connection, is_reusable = self._take(endpoint) or self._connect(endpoint, setup), False
        try:
            connection.sock.settimeout(seconds)
            # The server may refuse a large body, and close the connection before the body has ended.
            with contextlib.suppress(ConnectionError, ssl.SSLEOFError):
                connection.request(request.method, endpoint.path + request.url, request.body, dict(request.headers))
            with connection.getresponse() as response:
                if response.status >= HTTPStatus.MULTIPLE_CHOICES:
                    content, is_reusable = response.read(), True
                    raise _error(response.status, content, request)
                yield response
                is_reusable = response.isclosed()
        except _NETWORK_ERRORS as error:
            code = "silent" if isinstance(error, TimeoutError) else "broken"
            raise OutcomeUnknown(code, f"no valid response from {endpoint.netloc}: {type(error).__name__}") from None
        finally:
            if is_reusable and connection.sock and len(self._idle) < _IDLE_CONNECTIONS_MAX:
                self._idle[connection] = (endpoint, os.getpid()), time.monotonic()
            else:
                connection.close()

    def _take(self, endpoint: SplitResult) -> HTTPConnection | None:
        while True:
            try:
                connection, (owner, used) = self._idle.popitem()
            except KeyError:
                return None
            if owner == (endpoint, os.getpid()) and time.monotonic() < used + _IDLE_SECONDS_MAX:
                try:
                    # Only a connection that the server has not closed has nothing to read.
                    connection.sock.setblocking(False)
                    connection.sock.recv(1)
                except OSError as error:
                    if isinstance(error, BlockingIOError | ssl.SSLWantReadError):
                        return connection
            connection.close()

    def _connect(self, endpoint: SplitResult, seconds: float) -> HTTPConnection:
        connection = HTTPConnection(endpoint.netloc, timeout=seconds)
        if endpoint.scheme == "https":
            connection = HTTPSConnection(endpoint.netloc, timeout=seconds, context=self._tls)
        try:
            connection.connect()
        except _NETWORK_ERRORS as error:
            connection.close()
            raise Refused("unreachable", f"failed to connect to {endpoint.netloc}: {error}") from None
        return connection


def _close_all(connections: dict[HTTPConnection, Any]) -> None:
    with contextlib.suppress(KeyError):
        while True:
            connections.popitem()[0].close()


def _endpoint(url: str) -> SplitResult:
    url = url.strip().rstrip("/")
    # The message omits the URL, which may contain a password.
    if url.isascii() and url.isprintable() and not any(character in url for character in "@?# "):
        endpoint = urlsplit(url if "://" in url else f"http://{url}")
        if endpoint.scheme in ("http", "https") and endpoint.hostname and endpoint.port != 0:
            return endpoint
    raise ValueError("an endpoint has the form http://HOST:PORT or https://HOST:PORT, and may have a path")


def _checked_token(text: str) -> str:
    token = text.strip()
    if not (token and token.isascii() and token.isprintable()):
        raise ValueError("a token is one line of ASCII text")
    return token


def _reply(response: HTTPResponse) -> Any:
    reply = json.load(response)
    if not (isinstance(reply, dict) and reply.keys() & {"revision", "ttl", "header", "result"}):
        raise ValueError("the response is not from revgate")
    return reply


def _error(status: int, content: bytes, request: _Request) -> RevgateError:
    """Converts an error of /kv, /lock, /v3 or a proxy."""
    if status == HTTPStatus.LOCKED and request.url.startswith("/lock"):
        return Refused("locked", f"the lock is held by {content.decode(errors='replace')!r}", status)
    problem: Any = None
    with contextlib.suppress(ValueError):
        problem = json.loads(content)
    match problem:
        case {"code": str(code), "detail": str(detail), "title": str()} if problem.get("status") == status:
            # The place of a client in the queue of a lock has expired. The same request gets a new one.
            code = "unavailable" if detail == "mutex: session is expired" else code
            is_refused = status < 500 or code in ("unavailable", "no_space", "quota_exceeded")
            return (Refused if is_refused else OutcomeUnknown)(code, detail, status, problem)
        case {"code": int(number), "message": str(detail)} if status < 500 and request.url.startswith("/v3/"):
            codes = {5: "not_found", 7: "forbidden", 8: "unavailable", 16: "unauthenticated"}
            code = "exists" if "lease already exists" in detail else codes.get(number, "bad_request")
            is_anonymous = "user name is empty" in detail
            return Refused("unauthenticated" if is_anonymous else code, detail, status, problem)
    # The body is omitted, because the error page of a proxy may repeat the request with its credentials.
    return (Refused if status < 500 else OutcomeUnknown)("unexpected", f"the response has status {status}", status)


def _is_temporary(error: RevgateError) -> bool:
    return isinstance(error, OutcomeUnknown) or error.code in ("unreachable", "unavailable", "replaced")


@contextlib.contextmanager
def _unless(*codes: str) -> Iterator[None]:
    """Ends the block after a refusal with one of the codes."""
    try:
        yield
    except Refused as error:
        if error.code not in codes:
            raise


def _renew(client: Client, key: str, revision: int) -> bool:
    """Returns False if the key is not at this revision."""
    with _unless("changed", "not_found"):
        client._read(_Request("POST", _url("/kv", key=key, renew=""), None, {"If-Match": str(revision)}))
        return True
    return False


def _delete(client: Client, key: str, revision: int) -> bool:
    """Deletes one version of a key. Returns False if another version exists."""
    try:
        client._call(_Request("DELETE", _url("/kv", key=key), None, {"If-Match": str(revision)}), tries=math.inf)
    except Refused as error:
        if error.code != "changed":
            raise
        return not error.problem["revision"]
    return True


def _url(path: str, **query: object) -> str:
    """Names go into the query, because proxies rewrite paths that contain `..` or `//`."""
    given = {name: value for name, value in query.items() if value is not None}
    return f"{path}?{urlencode(given, quote_via=quote, errors='surrogateescape')}"


def _single_step(verb: str, key: str, revision: int | None, fields: Mapping[str, object]) -> tuple[Steps, Steps]:
    """Returns the steps and the conditions of a transaction that writes one key."""
    if key.endswith("/"):
        raise Refused("bad_request", f"{key!r} is a folder, because it ends with a slash")
    step = {verb: key, **{name: value for name, value in fields.items() if value is not None}}
    return [step], [] if revision is None else [{"key": key, "revision": revision}]


def _revision_of(entry: Entry | None) -> int:
    return entry.revision if entry else 0


def _json(**fields: object) -> bytes:
    return json.dumps(fields).encode()


def _bytes(value: Value) -> bytes:
    if not isinstance(value, str | bytes):
        raise TypeError(f"a value is str or bytes, not {type(value).__name__}")
    return value.encode() if isinstance(value, str) else value


def _encoded(item: Mapping[str, object]) -> dict[str, object]:
    """Converts a step or a condition to the types that the server accepts."""
    fields = dict(item)
    if isinstance(ttl := fields.get("ttl"), float):
        fields["ttl"] = str(ttl)
    if isinstance(value := fields.get("value"), bytes):
        del fields["value"]
        fields["value64"] = base64.b64encode(value).decode()
    return fields


def _data(item: Mapping[str, Any], name: str) -> bytes:
    return item[name].encode() if name in item else base64.b64decode(item.get(f"{name}64", ""))


def _name(item: Mapping[str, Any]) -> str:
    return _data(item, "key").decode(errors="surrogateescape")


def _entry(item: Mapping[str, Any]) -> Entry:
    numbers = item["revision"], item["created"], item["version"]
    return Entry(_name(item), _data(item, "value"), *numbers, item.get("lease"))


def _result(item: Any) -> Any:
    if item and "keys" in item:
        return {"keys": [_entry(entry) for entry in item["keys"]]}
    return _entry(item) if item and "version" in item else item


if __name__ == "__main__":
    with contextlib.suppress(KeyboardInterrupt):
        servers = os.environ.get("REVGATE_ENDPOINT", "http://localhost:2379").split(",")
        for state in Mirror(servers, sys.argv[1] if len(sys.argv) > 1 else ""):
            print(state, flush=True)
