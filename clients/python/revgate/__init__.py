"""A client of revgate in one file, for Python 3.15 and its standard library. clients/python/README.md is the manual.

As a program, it prints the states of a folder: python3 mirror.py settings/
"""

import asyncio
import base64
import concurrent.futures
import contextlib
import copy
import functools
import inspect
import io
import itertools
import json
import logging
import math
import os
import random
import re
import secrets
import selectors
import socket
import ssl
import sys
import threading
import time
import weakref
from collections.abc import AsyncGenerator, Awaitable, Callable, Coroutine, Generator, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from http import HTTPStatus
from http.client import HTTPConnection, HTTPException, HTTPResponse
from pathlib import Path
from typing import Any, Literal, NamedTuple, Self
from urllib.error import HTTPError
from urllib.parse import SplitResult, quote, urlencode, urlsplit
from urllib.request import Request, urlopen

# The server confirms a mirror's state at this interval. After a longer silence, the connection counts as lost.
PROGRESS = "1s"
SILENCE_SECONDS = 4
PAUSE_SECONDS_MIN = 0.25
PAUSE_SECONDS_MAX = 4
# A connection that was idle for longer may be broken without a sign, which would cost a call one attempt.
_IDLE_SECONDS_MAX = 2
# Further calls wait in a queue. Renewals have a queue of their own, and waits for a lock or a change need none.
_REQUESTS_MAX = 32
# A `threading.Event` cannot interrupt a socket, so each wait looks for a stop at this interval.
_STOP_CHECK_SECONDS = 0.1
# A proxy counts a member as failed if a response takes a minute.
_POLL_SECONDS_MAX = 45
# Time for removing a key after an exception, such as Ctrl+C.
_CLEANUP_SECONDS = 3
# The longest TTL that the server gives a place in the queue of a lock.
_QUEUE_SECONDS_MAX = 10
# The server keeps the result of a write for at most this time, and a generated key asks for the timeout plus the extra.
_RECORD_SECONDS_MAX = 600
_RECORD_EXTRA_SECONDS = 60
# The last attempt must reach the server while the record exists.
_RECORD_MARGIN_SECONDS = 15
# After a cluster has refused idempotency keys, writes omit them for this time. An upgrade or a takeover can end that.
_KEYLESS_SECONDS = 5
_NETWORK_ERRORS = (OSError, HTTPException, ValueError)

_log = logging.getLogger("revgate")
# Returns True once a call must give up.
_Stop = Callable[[], bool]
Value = str | bytes
Steps = Sequence[Mapping[str, object]]
Names = str | Sequence[str]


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
    """The write may or may not have happened. The same call with `idempotency_key` takes effect at most once."""

    # None if the write had no key, so that a repetition is not safe.
    idempotency_key: str | None = None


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
        self._timeout = timeout
        self._is_stopped: _Stop = _never
        self._queue, self._renewal_queue = _PerProcess(_Queue), _PerProcess(_Queue)
        self._is_queued = self._ends_at_close = True

    def __enter__(self) -> Client:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Stops the calls that are running, and closes the connections. Held keys and locks have their `release`."""
        self._transport.close()

    def get(self, key: str) -> Entry | None:
        with _unless("not_found"):
            return _entry(self._read(_Request("GET", _url("/kv", key=key, meta=""))))
        return None

    def put(
        self,
        key: str,
        value: Value,
        *,
        if_revision: int | None = None,
        ttl: float | None = None,
        idempotency_key: str | None = None,
    ) -> int:
        """Returns the new revision. With `if_revision=0`, the key must not exist."""
        return self._write("put", key, if_revision, idempotency_key, value=_bytes(value), ttl=ttl).revision

    def delete(self, key: str, *, if_revision: int | None = None, idempotency_key: str | None = None) -> bool:
        """Returns True if the key existed."""
        return bool(self._write("delete", key, if_revision, idempotency_key).results[0]["deleted"])

    def add(self, key: str, amount: int = 1, *, ttl: float | None = None, idempotency_key: str | None = None) -> int:
        """Returns the sum. The TTL applies only if the call creates the key."""
        return int(self._write("add", key, None, idempotency_key, value=str(amount), ttl=ttl).results[0].value)

    def update(self, key: str, change: Callable[[bytes | None], Value], *, ttl: float | None = None) -> Entry:
        """Writes `change(old value)`, and begins again if another client has written first."""
        client = self._until()
        retries = _Retries(self._timeout)
        while True:
            old = client.get(key)
            value = change(old.value if old else None)
            if written := client._replace(key, old, value, ttl, retries):
                return written

    def list(self, prefix: str) -> Listing:
        """Returns all keys that start with `prefix`, at one revision."""
        client = self._until()
        retries = _Retries(self._timeout)
        while True:
            try:
                pages = [client._read(_Request("GET", _url("/kv", prefix=prefix)))]
                while query := pages[-1].get("next"):
                    pages.append(client._read(_Request("GET", f"/kv{query}")))
                return Listing([_entry(item) for page in pages for item in page["keys"]], pages[0]["revision"])
            except Refused as error:
                if error.code != "compacted" or not retries.pause(client._is_stopped):
                    raise

    def transaction(self, steps: Steps, conditions: Steps = (), *, idempotency_key: str | None = None) -> Committed:
        """Applies all steps if all conditions hold. They have the form of `do` and `if` in docs/keys.md."""
        body = {"if": [_encoded(item) for item in conditions], "do": [_encoded(item) for item in steps]}
        request = _Request("POST", "/kv", _json(**body))
        is_read = idempotency_key is None and all("get" in step for step in body["do"])
        reply = self._read(request) if is_read else self._commit(request, idempotency_key)
        return Committed(reply["revision"], [_result(item) for item in reply["results"]])

    def mirror(
        self, prefix: Names, *, keys: Names = (), match: Names = (), stop: threading.Event | None = None
    ) -> Generator[State]:
        """Yields the states of `Mirror` until `stop` or `close`. Raises `Refused` if a retry cannot succeed."""
        yield from _ClientMirror(self._until(_stop_of(stop)), prefix, keys, match)

    def hold(self, key: str, value: Value, *, ttl: float = 10) -> Held:
        """Writes a key, and keeps it alive until `release`."""
        return Held(self, key, value, ttl)

    def lock(
        self,
        name: str,
        *,
        holder: Value = "",
        ttl: float = 10,
        wait: float | None = None,
        stop: threading.Event | None = None,
    ) -> Lock:
        """Waits for a lock. Raises `Refused`, with the code `locked` after `wait`, or `stopped` after `stop`."""
        return Lock(self, name, holder, ttl, math.inf if wait is None else wait, _stop_of(stop))

    def _until(self, is_stopped: _Stop | None = None) -> Client:
        """Returns a view of this client whose calls also give up at `is_stopped`, and at the next `close`."""
        view, transport, closings = copy.copy(self), self._transport, self._transport.closings
        stops = [self._is_stopped, is_stopped or _never]
        if self._ends_at_close:
            stops.append(lambda: transport.closings != closings)
        view._is_stopped = lambda: any(stop() for stop in stops)
        return view

    def _for_upkeep(self, seconds: float, is_stopped: _Stop) -> Client:
        """Returns a view for renewals and releases. Its calls give up only after `seconds`, or at `is_stopped`."""
        view = copy.copy(self)
        view._timeout, view._is_stopped = min(seconds, self._timeout), is_stopped
        view._queue, view._ends_at_close = self._renewal_queue, False
        return view

    def _for_waiting(self, is_stopped: _Stop) -> Client:
        """Returns a view whose calls take no place in the queue. Waiters would keep a holder from its writes."""
        view = self._until(is_stopped)
        view._is_queued = False
        return view

    def _replace(self, key: str, old: Entry | None, value: Value, ttl: float | None, retries: _Retries) -> Entry | None:
        """Writes a key unless it has changed. After a conflict, pauses and returns None."""
        data, lease = _bytes(value), old.lease if old and ttl is None else None
        try:
            revision, results = self._write("put", key, _revision_of(old), value=data, ttl=ttl, lease=lease)
        except Refused as error:
            if error.code == "changed" and retries.pause(self._is_stopped):
                return None
            raise
        created, version = (old.created, old.version + 1) if old else (revision, 1)
        return Entry(key, data, revision, created, version, results[0].get("lease", lease))

    def _read(self, request: _Request) -> Any:
        """Sends a request that changes no key."""
        try:
            return self._call(request)
        except OutcomeUnknown as error:
            raise Refused(*error.args) from None

    def _write(
        self, verb: str, key: str, revision: int | None, idempotency_key: str | None = None, **fields: object
    ) -> Committed:
        # A transaction is a POST. A proxy such as nginx repeats a PUT or a DELETE, also one without an idempotency key.
        return self.transaction(*_single_step(verb, key, revision, fields), idempotency_key=idempotency_key)

    def _call(self, request: _Request) -> Any:
        """Sends an idempotent request, whose refusal is the whole truth even after an attempt without a response."""
        client = self._until()
        with self._turn():
            return client._repeat(request, _Retries(self._timeout), "idempotent")

    def _commit(self, request: _Request, given_key: str | None) -> Any:
        """Sends a write so that it takes effect at most once."""
        client = self._until()
        with _resuming(given_key), self._turn():
            retries = _Retries(self._timeout)
            if given_key is not None or time.monotonic() >= self._transport.keyless_until:
                try:
                    return client._repeat_with_key(request, retries, _IdempotencyKey(given_key, self._timeout))
                except Refused as error:
                    if given_key is not None or error.code != "idempotency_unsupported":
                        raise
                    self._transport.keyless_until = time.monotonic() + _KEYLESS_SECONDS
            return client._repeat(request, retries, "keyless")

    def _turn(self) -> contextlib.AbstractContextManager[None]:
        return self._queue.get().turn(self._timeout) if self._is_queued else contextlib.nullcontext()

    def _repeat_with_key(self, request: _Request, retries: _Retries, key: _IdempotencyKey) -> Any:
        try:
            return self._until(key.has_expired)._repeat(key.attach(request), retries, "keyed")
        except RevgateError as error:
            failure = error
            if error.code == "stopped" and key.has_expired():
                failure = type(error)("expired", "the idempotency key is too old for a safe repetition")
            if isinstance(failure, OutcomeUnknown):
                failure.idempotency_key = key.text
            raise failure from None

    def _repeat(self, request: _Request, retries: _Retries, kind: Literal["idempotent", "keyed", "keyless"]) -> Any:
        """Repeats a request until the timeout. A keyless write ends at its first attempt with an unknown outcome."""
        unknown, share, silent = None, self._timeout / 3, set()
        while True:
            endpoint, left, began = self._transport.current, retries.seconds_left(), time.monotonic()
            # A member that hangs must leave time for the others, unless no other attempt may follow.
            seconds = request.wait_seconds or (left if kind == "keyless" else min(left, share))
            try:
                with self._open(endpoint, request, min(left, share), seconds) as response:
                    return _reply(response)
            except RevgateError as error:
                if isinstance(error, OutcomeUnknown):
                    unknown = unknown or error
                if error.code == "stopped":
                    raise _stopped(OutcomeUnknown if unknown else Refused) from None
                if error.code == "silent" and request.wait_seconds:
                    raise
                if _is_recorded(error) or (kind == "idempotent" and not _is_temporary(error)):
                    raise
                if not (_is_temporary(error) or (unknown and _may_pass(error))):
                    raise (unknown or error) from None
                self._transport.leave(endpoint)
                if time.monotonic() - began >= share:
                    silent.add(endpoint)
                    # All members may be slow, as for a login. But a leader that hangs also stalls a write on the
                    # other members, and a longer attempt on that leader would use up the timeout.
                    is_stalled = kind == "keyed" and error.code == "silent"
                    if not is_stalled or len(silent) == len(self._transport.endpoints):
                        share *= 2
                # After a stop, the next attempt ends before it sends anything.
                if (unknown and kind == "keyless") or not (retries.pause(self._is_stopped) or self._is_stopped()):
                    raise (unknown or error) from None

    @contextlib.contextmanager
    def _open(self, endpoint: SplitResult, request: _Request, setup: float, seconds: float) -> Iterator[HTTPResponse]:
        """Sends a request to one endpoint, and again if that refuses a token that can be replaced."""
        token, patience = None, _Patience(setup, seconds, self._is_stopped)
        with contextlib.ExitStack() as stack:
            for is_last in (False, True):
                token = self._credentials.token(self._transport, endpoint, patience, refused=token)
                headers = {**request.headers, **({"Authorization": f"Bearer {token}"} if token else {})}
                try:
                    exchange = self._transport.open(endpoint, replace(request, headers=headers), patience)
                    response = stack.enter_context(exchange)
                    break
                except Refused as error:
                    if is_last or error.code != "unauthenticated" or not self._credentials.can_change:
                        raise
            yield response


class _KeyHandle:
    """The part of a held key or a lock that a program sees."""

    def __init__(self, kept: _KeptKey) -> None:
        self.key, self._kept = kept.key, kept

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: object, *_: object) -> None:
        self._kept.release_quietly(_CLEANUP_SECONDS if kind else math.inf)

    def release(self) -> None:
        """Ends the renewals, and deletes the key unless another client has written it."""
        self._kept.release(math.inf)


class Held(_KeyHandle):
    """A key that exists while this process runs."""

    _kept: _KeptValue

    def __init__(self, client: Client, key: str, value: Value, ttl: float) -> None:
        super().__init__(_KeptValue(client, key, value, ttl))
        self._client = client

    def set(self, value: Value) -> None:
        """Writes another value. After `OutcomeUnknown`, the attempts go on in the background."""
        self._kept.set(self._client, value)


class Lock(_KeyHandle):
    """A lock that this process holds. `lost` is set as soon as it may have ended, and by `release`."""

    def __init__(
        self, client: Client, name: str, holder: Value, ttl: float, wait: float, is_stopped: _Stop | None = None
    ) -> None:
        kept = _KeptLock(client, name, holder, ttl, weakref.ref(self))
        kept.acquire(client._for_waiting(is_stopped or _never), wait)
        super().__init__(kept)
        self.revision, self._client = kept.revision, client
        self.lost: threading.Event = kept.ended

    def put(
        self,
        key: str,
        value: Value,
        *,
        if_revision: int | None = None,
        ttl: float | None = None,
        idempotency_key: str | None = None,
    ) -> int:
        """Like `Client.put`, but writes only while the lock is held."""
        step = _single_step("put", key, if_revision, {"value": _bytes(value), "ttl": ttl})
        return self.transaction(*step, idempotency_key=idempotency_key).revision

    def transaction(self, steps: Steps, conditions: Steps = (), *, idempotency_key: str | None = None) -> Committed:
        """Like `Client.transaction`, but writes only while the lock is held."""
        return self._transaction(self._client, steps, conditions, idempotency_key)

    def _transaction(self, client: Client, steps: Steps, conditions: Steps, idempotency_key: str | None) -> Committed:
        if self._kept.ended.is_inherited():
            raise Refused("changed", f"the lock {self.key!r} belongs to the parent of this process")
        try:
            fence = {"key": self.key, "revision": self.revision}
            return client.transaction(steps, [fence, *conditions], idempotency_key=idempotency_key)
        except Refused as error:
            if any(entry.get("key") == self.key for entry in error.problem.get("failed", [])):
                self.lost.set()
            raise


class AsyncClient:
    """The calls of `Client` for one event loop of asyncio. Each call runs on a thread, which ends with it."""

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
        self._client = Client(
            endpoints, user=user, password=password, token=token, token_file=token_file, timeout=timeout, tls=tls
        )
        # The queue of the client would need a thread for each call that waits.
        self._slots = asyncio.Semaphore(_REQUESTS_MAX)
        self._calls: set[asyncio.Future[None]] = set()

    async def __aenter__(self) -> AsyncClient:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    async def close(self) -> None:
        """Like `Client.close`, and waits until the stopped calls have cleaned up."""
        self._client.close()
        if self._calls:
            await asyncio.wait(self._calls)

    async def get(self, key: str) -> Entry | None:
        return await self._request(lambda client: client.get(key))

    async def put(
        self,
        key: str,
        value: Value,
        *,
        if_revision: int | None = None,
        ttl: float | None = None,
        idempotency_key: str | None = None,
    ) -> int:
        return (await self._write("put", key, if_revision, idempotency_key, value=_bytes(value), ttl=ttl)).revision

    async def delete(self, key: str, *, if_revision: int | None = None, idempotency_key: str | None = None) -> bool:
        return bool((await self._write("delete", key, if_revision, idempotency_key)).results[0]["deleted"])

    async def add(
        self, key: str, amount: int = 1, *, ttl: float | None = None, idempotency_key: str | None = None
    ) -> int:
        return int((await self._write("add", key, None, idempotency_key, value=str(amount), ttl=ttl)).results[0].value)

    async def update(
        self, key: str, change: Callable[[bytes | None], Value | Awaitable[Value]], *, ttl: float | None = None
    ) -> Entry:
        """Like `Client.update`. `change` runs on the event loop, and may be a coroutine function."""
        view, retries = self._client._until(), _Retries(self._client._timeout)
        while True:
            old = await self._request(lambda client: client.get(key), view)
            changed = change(old.value if old else None)
            value = await changed if inspect.isawaitable(changed) else changed
            write = functools.partial(Client._replace, key=key, old=old, value=value, ttl=ttl, retries=retries)
            if written := await self._request(write, view):
                return written

    async def list(self, prefix: str) -> Listing:
        return await self._request(lambda client: client.list(prefix))

    async def transaction(
        self, steps: Steps, conditions: Steps = (), *, idempotency_key: str | None = None
    ) -> Committed:
        with _resuming(idempotency_key):
            return await self._request(
                lambda client: client.transaction(steps, conditions, idempotency_key=idempotency_key)
            )

    async def mirror(
        self, prefix: Names, *, keys: Names = (), match: Names = (), stop: asyncio.Event | None = None
    ) -> AsyncGenerator[State]:
        """Like `Client.mirror`. The keys change only on the event loop, so other tasks always see one revision."""
        call = _Call(self._calls)
        mirror = _ClientMirror(self._client._until(_stop_of(stop))._until(call.cancelled.is_set), prefix, keys, match)
        news = mirror._news()
        try:
            while found := await call.run(lambda: [*itertools.islice(news, 1)]):
                yield mirror._state(*found)
        finally:
            # After a second cancellation, the thread may still be on its way to the end.
            with contextlib.suppress(ValueError):
                news.close()

    def hold(self, key: str, value: Value, *, ttl: float = 10) -> _Opening[AsyncHeld]:
        """Like `Client.hold`, for `await` or `async with`."""

        async def start() -> AsyncHeld:
            return AsyncHeld(self, await self._request(lambda client: client.hold(key, value, ttl=ttl)))

        return _Opening(start())

    def lock(
        self,
        name: str,
        *,
        holder: Value = "",
        ttl: float = 10,
        wait: float | None = None,
        stop: asyncio.Event | None = None,
    ) -> _Opening[AsyncLock]:
        """Like `Client.lock`, for `await` or `async with`."""
        call, seconds = _Call(self._calls), math.inf if wait is None else wait
        client = self._client._until(call.cancelled.is_set)

        async def acquire() -> AsyncLock:
            return AsyncLock(self, await call.run(lambda: Lock(client, name, holder, ttl, seconds, _stop_of(stop))))

        return _Opening(acquire())

    async def _write(
        self, verb: str, key: str, revision: int | None, idempotency_key: str | None, **fields: object
    ) -> Committed:
        return await self.transaction(*_single_step(verb, key, revision, fields), idempotency_key=idempotency_key)

    async def _request[T](self, action: Callable[[Client], T], view: Client | None = None) -> T:
        call, since = _Call(self._calls), time.monotonic()
        client = (view or self._client)._until(call.cancelled.is_set)
        async with self._slots:
            client._queue.get().check_progress(since, client._timeout)
            return await call.run(lambda: action(client))


class _AsyncKeyHandle:
    def __init__(self, client: AsyncClient, handle: _KeyHandle) -> None:
        self.key, self._client, self._handle = handle.key, client, handle

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, kind: object, *_: object) -> None:
        await self._end(lambda: self._handle.__exit__(kind))

    async def release(self) -> None:
        """Like `release` of the blocking client. A cancellation does not interrupt it."""
        await self._end(self._handle.release)

    async def _end(self, release: Callable[[], None]) -> None:
        def release_and_join() -> None:
            try:
                release()
            finally:
                self._handle._kept.join()

        await _Call(self._client._calls).run(release_and_join)


class AsyncHeld(_AsyncKeyHandle):
    """Like `Held`."""

    _handle: Held

    async def set(self, value: Value) -> None:
        await self._client._request(lambda client: self._handle._kept.set(client, value))


class AsyncLock(_AsyncKeyHandle):
    """Like `Lock`, with an `asyncio.Event` in `lost`."""

    _handle: Lock

    def __init__(self, client: AsyncClient, lock: Lock) -> None:
        super().__init__(client, lock)
        self.revision = lock.revision
        self.lost: asyncio.Event = _AsyncEnd(lock._kept.ended)

    async def put(
        self,
        key: str,
        value: Value,
        *,
        if_revision: int | None = None,
        ttl: float | None = None,
        idempotency_key: str | None = None,
    ) -> int:
        step = _single_step("put", key, if_revision, {"value": _bytes(value), "ttl": ttl})
        return (await self.transaction(*step, idempotency_key=idempotency_key)).revision

    async def transaction(
        self, steps: Steps, conditions: Steps = (), *, idempotency_key: str | None = None
    ) -> Committed:
        with _resuming(idempotency_key):
            return await self._client._request(
                lambda client: self._handle._transaction(client, steps, conditions, idempotency_key)
            )


class _Opening[Handle: _AsyncKeyHandle](Coroutine[Any, Any, Handle]):
    """A coroutine that returns a held key or a lock, and that also works in `async with`."""

    def __init__(self, coroutine: Coroutine[Any, Any, Handle]) -> None:
        self._coroutine = coroutine

    def send(self, value: Any) -> Any:
        return self._coroutine.send(value)

    def throw(self, *error: Any) -> Any:
        return self._coroutine.throw(*error)

    def close(self) -> None:
        self._coroutine.close()

    def __await__(self) -> Generator[Any, Any, Handle]:
        return self._coroutine.__await__()

    async def __aenter__(self) -> Handle:
        self._handle = await self._coroutine
        return self._handle

    async def __aexit__(self, *error: object) -> None:
        await self._handle.__aexit__(*error)


class _Call:
    """Runs blocking work for a task. A cancellation stops the work, and releases a key that the task has not taken."""

    def __init__(self, running: set[asyncio.Future[None]]) -> None:
        self.cancelled, self._running = threading.Event(), running

    async def run[T](self, work: Callable[[], T]) -> T:
        loop, is_decided = asyncio.get_running_loop(), threading.Event()
        outcome: concurrent.futures.Future[T] = concurrent.futures.Future()
        has_outcome, has_ended = loop.create_future(), loop.create_future()

        def perform() -> None:
            try:
                outcome.set_result(result := work())
            except BaseException as error:
                outcome.set_exception(error)
            else:
                if isinstance(result, _KeyHandle):
                    _notify(loop, lambda: has_outcome.set_result(None))
                    # Only the task knows if it has taken the key before its cancellation.
                    while not is_decided.wait(_STOP_CHECK_SECONDS) and not loop.is_closed():
                        pass
                    if self.cancelled.is_set() or not is_decided.is_set():
                        result._kept.release_quietly(_CLEANUP_SECONDS)
                        result._kept.join()
            _notify(loop, lambda: has_ended.set_result(None))

        thread = threading.Thread(target=perform, name="revgate call", daemon=True)
        thread.start()
        self._running.add(has_ended)
        has_ended.add_done_callback(self._running.discard)
        try:
            await asyncio.wait([has_outcome, has_ended], return_when=asyncio.FIRST_COMPLETED)
        except BaseException as error:
            self.cancelled.set()
            is_decided.set()
            # A second cancellation leaves the cleanup to the thread.
            if isinstance(error, asyncio.CancelledError):
                await asyncio.wait([has_ended])
                thread.join()
            raise
        is_decided.set()
        thread.join()
        return outcome.result()


class _End(threading.Event):
    """The end of a held key or a lock. A forked child has no thread that renews the key, so there it has ended."""

    def __init__(self) -> None:
        super().__init__()
        self._process = os.getpid()
        self.listener: Callable[[], None] = lambda: None

    def is_inherited(self) -> bool:
        return self._process != os.getpid()

    def is_set(self) -> bool:
        return self.is_inherited() or super().is_set()

    def wait(self, timeout: float | None = None) -> bool:
        return self.is_inherited() or super().wait(timeout)

    def set(self) -> None:
        if not self.is_inherited():
            super().set()
            self.listener()


class _AsyncEnd(asyncio.Event):
    """Follows an `_End`. `is_set` is right even while the event loop is busy."""

    def __init__(self, end: _End) -> None:
        super().__init__()
        self._end, end.listener = end, functools.partial(_notify, asyncio.get_running_loop(), super().set)

    def is_set(self) -> bool:
        return self._end.is_set()

    def set(self) -> None:
        self._end.set()

    async def wait(self) -> Literal[True]:
        return True if self.is_set() else await super().wait()


class _KeptKey:
    """A key that threads renew until its release."""

    def __init__(self, client: Client, key: str, ttl: float) -> None:
        if not 0 < ttl < math.inf:
            raise ValueError("ttl must be a positive number of seconds")
        self.key, self._client, self._ttl = key, client, math.ceil(ttl)
        self.ended, self._needs_removal = _End(), False
        self._threads: list[threading.Thread] = []

    def join(self) -> None:
        for thread in self._threads:
            thread.join(_CLEANUP_SECONDS)

    def release(self, seconds: float) -> None:
        self.ended.set()
        try:
            if self._needs_removal and not self.ended.is_inherited():
                self._remove(self._client._for_upkeep(seconds, _never))
            self._needs_removal = False
        except KeyboardInterrupt:
            # A second Ctrl+C ends the cleanup.
            if seconds > _CLEANUP_SECONDS:
                self.release_quietly(_CLEANUP_SECONDS)
            raise

    def release_quietly(self, seconds: float) -> None:
        try:
            self.release(seconds)
        except RevgateError as error:
            _log.warning("failed to release %r, which ends with its TTL: %s", self.key, error)

    def _start(self, write: Callable[[], None], *tasks: Callable[[], None]) -> None:
        """Writes the key and starts its threads. Removes what a failed or interrupted write has left."""
        try:
            write()
            for task in tasks:
                thread = threading.Thread(target=task, name=f"revgate {self.key!r}", daemon=True)
                thread.start()
                self._threads.append(thread)
        except BaseException as error:
            if not (isinstance(error, Refused) and error._is_wrong_password):
                self.release_quietly(_CLEANUP_SECONDS)
            raise

    def _keep(self, pause: float) -> None:
        next_pause = pause
        while not self.ended.wait(next_pause):
            try:
                self._refresh()
                next_pause = pause
            except RevgateError as error:
                next_pause = self._ttl / 10
                if not self.ended.is_set():
                    _log.warning("failed to renew %r: %s", self.key, error)
                if error._is_wrong_password:
                    self._needs_removal = False
                    self.ended.set()

    def _refresh(self) -> None:
        raise NotImplementedError

    def _remove(self, client: Client) -> None:
        raise NotImplementedError


class _KeptValue(_KeptKey):
    """A held key. It has a lease of its own, whose end also stops delayed writes."""

    def __init__(self, client: Client, key: str, value: Value, ttl: float) -> None:
        super().__init__(client, key, ttl)
        self._value, self._lease, self._mutex = b"", str(1 << 62 | secrets.randbits(62)), threading.Lock()
        # None while the outcome of the last write is unknown.
        self._revision: int | None = 0
        self._start(lambda: self.set(client, value), lambda: self._keep(self._ttl / 3))

    def set(self, client: Client, value: Value) -> None:
        client = client._until()
        # A child may have inherited the mutex from a thread that it lacks.
        with contextlib.nullcontext() if self.ended.is_inherited() else self._mutex:
            if self.ended.is_set():
                raise Refused("released", f"{self.key!r} is not held")
            previous, self._value = self._value, _bytes(value)
            try:
                self._store(client, overwrites=True)
            except Refused:
                self._value = previous
                raise

    def _refresh(self) -> None:
        client = self._client._for_upkeep(self._ttl / 2, self.ended.is_set)
        if not self._revision or not _renew(client, self.key, self._revision):
            with self._mutex:
                if not self.ended.is_set():
                    self._store(client, overwrites=False)

    def _store(self, client: Client, overwrites: bool) -> None:
        retries, unknown = _Retries(client._timeout), None
        while True:
            try:
                entry = client.get(self.key)
                if overwrites or not entry or self._is_own(entry):
                    self._replace(client, entry)
                return
            except RevgateError as error:
                unknown = error if isinstance(error, OutcomeUnknown) else unknown
                may_succeed = error is unknown or error.code in ("changed", "not_found")
                if not (may_succeed and retries.pause(client._is_stopped)):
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
                client._call(_Request("POST", "/v3/lease/revoke", _json(ID=self._lease)))


class _KeptLock(_KeptKey):
    """A lock. Its threads do not keep the `Lock` alive, so they notice when nobody can release it any more."""

    def __init__(self, client: Client, name: str, holder: Value, ttl: float, handle: weakref.ref[Lock]) -> None:
        super().__init__(client, name, ttl)
        self.revision, self._renewed, self._handle = 0, 0.0, handle
        self._name, self._holder, self._claim = name, _bytes(holder), secrets.token_hex(16)

    def acquire(self, client: Client, wait: float) -> None:
        if not wait >= 0:
            raise ValueError("wait must not be negative")
        # Most locks are released within the first pause, and never need a request of these threads.
        self._start(lambda: self._acquire(client, time.monotonic() + wait), lambda: self._keep(0.1), self._guard)

    def _acquire(self, client: Client, end: float) -> None:
        # A member that hangs looks like a long queue. So the client asks again before its place can expire.
        interval = max(min(self._ttl, _QUEUE_SECONDS_MAX) / 3, 1)
        is_queued, self._needs_removal = False, True
        while True:
            try:
                if is_queued:
                    # A read moves on to a member that responds.
                    client.get(f"{self._name}/")
                self._ask(client, min(max(end - time.monotonic(), 0), _POLL_SECONDS_MAX), interval)
                is_queued = True
                # A late response leaves too little of the TTL. Another request with the claim renews the lock.
                if self._seconds_until(0.5) > 0:
                    return
            except OutcomeUnknown as error:
                if client._is_stopped():
                    raise _stopped(Refused) from None
                if error.code != "silent" or time.monotonic() > end + self._client._timeout:
                    raise
                is_queued = True
            except Refused as error:
                if error.code == "locked" or not is_queued or error._is_wrong_password:
                    self._needs_removal = False
                    raise
                raise (_stopped(Refused) if client._is_stopped() else OutcomeUnknown(*error.args)) from None

    def _ask(self, client: Client, wait: float, seconds: float | None = None) -> None:
        """Sends the claim. The server continues an earlier request, or leaves the queue when `wait` is over."""
        url = _url("/lock", name=self._name, claim=self._claim, ttl=self._ttl, wait=f"{wait:.3f}")
        self.revision, self._renewed = 0, time.monotonic()
        granted = client._call(_Request("PUT", url, self._holder, wait_seconds=seconds))
        self.key, self.revision, self._ttl = granted["key"], granted["revision"], granted["ttl"]

    def _seconds_until(self, fraction: float) -> float:
        """Returns the time until this fraction of the TTL has passed, from the sending of the last renewal."""
        return self._renewed + fraction * self._ttl - time.monotonic()

    def _refresh(self) -> None:
        poll_end = time.monotonic() + (seconds := min(self._seconds_until(0.25), _POLL_SECONDS_MAX))
        if self._has_changed(seconds) or self.ended.wait(poll_end - time.monotonic()):
            self.ended.set()
        elif self._handle() is None:
            _log.warning("the lock %r ends with its TTL, because the program has dropped it", self.key)
            self.ended.set()
        elif self._seconds_until(0.25) <= 0:
            self._extend()

    def _extend(self) -> None:
        sent = time.monotonic()
        if _renew(self._client._for_upkeep(self._ttl / 2, self.ended.is_set), self.key, self.revision):
            self._renewed = sent
        else:
            self.ended.set()

    def _has_changed(self, seconds: float) -> bool:
        """Waits for a change of the key. Status 304 and failed requests leave the decision to the next renewal."""
        if seconds <= 0:
            return False
        url = _url("/kv", key=self.key, meta="", wait=f"{seconds:.3f}")
        request = _Request("GET", url, None, {"If-None-Match": str(self.revision)})
        client = self._client._for_upkeep(seconds, self.ended.is_set)
        try:
            with client._open(client._transport.current, request, seconds, seconds + min(self._ttl / 20, 5)):
                return True
        except RevgateError as error:
            if error._is_wrong_password:
                raise
            return error.code == "not_found"

    def _guard(self) -> None:
        """Reports the deadline from a second thread, because a request can hang for longer than its timeout."""
        # The margin allows for the clock of the server, and for a delay of this thread.
        while (seconds := self._seconds_until(0.9)) > 0:
            if self.ended.wait(seconds):
                return
        self.ended.set()

    def _remove(self, client: Client) -> None:
        with _unless("locked"):
            if not self.revision:
                self._ask(client, wait=0)
            _delete(client, self.key, self.revision)


class Mirror:
    """Yields a state after each change, and whenever the state becomes stale or current. Retries after every error.

    `endpoints` is the URL of a proxy, or those of the members. `login` returns a name and a password when needed.
    The state has the `keys`, and those keys of each folder whose further name fits a pattern in `match`, if given.
    """

    def __init__(
        self,
        endpoints: str | Sequence[str],
        folder: Names,
        login: Callable[[], tuple[str, str]] | None = None,
        *,
        keys: Names = (),
        match: Names = (),
    ) -> None:
        self._urls = [endpoints] if isinstance(endpoints, str) else endpoints
        given = {"prefix": folder, "key": keys, "match": match}
        # A query would contain the description of a generator instead of its names.
        self._selection = {
            kind: [names] if isinstance(names, str | bytes) else [*names] for kind, names in given.items()
        }
        self._login, self._token = login, ""
        self._is_stopped: _Stop = _never
        # The last change of each key that the next state must have. After a reset, they replace all keys.
        self._changes: dict[str, Any] = {}
        self._is_reset = False
        self._keys: dict[str, bytes] = {}
        self._revisions: dict[str, int] = {}
        self._revision, self._time, self._pause = 0, "", PAUSE_SECONDS_MIN

    def __iter__(self) -> Iterator[State]:
        with contextlib.closing(self._news()) as news:
            yield from map(self._state, news)

    def _news(self) -> Generator[str | None]:
        """Yields `stale` for each state."""
        for url in itertools.cycle(self._urls):
            # Only the time tells a revision from the same number in a restored store. Without one, all keys are read.
            resume = {"since": self._revision if self._time else None, "since_time": self._time}
            try:
                watch = _url("/kv", **self._selection, watch="", initial="", progress=PROGRESS, **resume)
                with self._connect(url.rstrip("/"), watch) as response:
                    yield from self._follow(response)
                reason = "the server has ended the watch"
            except (*_NETWORK_ERRORS, RevgateError) as error:
                reason = self._describe(error)
            if not self._is_stopped():
                yield reason
            if not _sleep(self._pause * random.random(), self._is_stopped):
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

    def _follow(self, response: HTTPResponse) -> Iterator[str | None]:
        pending: list[Any] = []
        is_current = False
        for line in map(json.loads, response):
            if self._is_stopped():
                return
            if line["type"] == "reset":
                pending, is_current = [], False
                yield "changes are missing: reading the folder again"
            pending.append(line)
            if line.get("more"):
                continue
            if line["type"] == "synced":
                self._changes, self._is_reset = {}, True
            self._changes.update((_name(change), change) for change in pending if change["type"] in ("put", "delete"))
            pending, self._revision, self._time = [], line["revision"], line.get("time", "")
            is_news = is_current
            if line["type"] == "progress":
                is_news, is_current, self._pause = not is_current, True, PAUSE_SECONDS_MIN
            if is_news:
                yield None

    def _state(self, stale: str | None) -> State:
        if self._is_reset:
            self._keys.clear()
            self._revisions.clear()
        for key, change in self._changes.items():
            if change["type"] == "put":
                self._keys[key], self._revisions[key] = _data(change, "value"), change["revision"]
            elif key in self._keys:
                del self._keys[key], self._revisions[key]
        self._changes, self._is_reset = {}, False
        return State(self._keys, self._revision, stale, self._revisions)


class _ClientMirror(Mirror):
    """A mirror with the connections and credentials of a client."""

    def __init__(self, client: Client, prefix: Names, keys: Names, match: Names) -> None:
        urls = [endpoint.geturl() for endpoint in client._transport.endpoints]
        super().__init__(urls, prefix, keys=keys, match=match)
        self._client, self._is_stopped = client, client._is_stopped

    def _connect(self, url: str, watch: str) -> contextlib.AbstractContextManager[HTTPResponse]:
        return self._client._open(urlsplit(url), _Request("GET", watch), self._client._timeout, SILENCE_SECONDS)

    def _describe(self, error: Exception) -> str:
        if isinstance(error, RevgateError) and not _is_temporary(error) and error.code != "stopped":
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


class _IdempotencyKey:
    """The key of one write. A generated key contains its life and its start, so any process can resume the write."""

    GENERATED = re.compile(r"revgate-[0-9a-f]{32}-([0-9]{2,3})s-([0-9]{1,12})")

    def __init__(self, text: str | None, timeout: float) -> None:
        now = time.time()
        if text is None:
            life = min(math.ceil(timeout) + _RECORD_EXTRA_SECONDS, _RECORD_SECONDS_MAX)
            text = f"revgate-{secrets.token_hex(16)}-{life}s-{int(now)}"
        if not (isinstance(text, str) and re.fullmatch("[ -~]{1,255}", text)):
            raise ValueError("an idempotency key is a str of 1 to 255 printable ASCII characters")
        parts = self.GENERATED.fullmatch(text)
        self.text, self._life = text, int(parts[1]) if parts else _RECORD_SECONDS_MAX
        self._end = (int(parts[2]) if parts else now) + self._life - _RECORD_MARGIN_SECONDS
        self._monotonic_end = time.monotonic() + self._end - now

    def has_expired(self) -> bool:
        # The monotonic clock stands still while the machine is suspended, and the wall clock can be set back.
        return time.time() >= self._end or time.monotonic() >= self._monotonic_end

    def attach(self, request: _Request) -> _Request:
        # For printable ASCII, a string of JSON is also a string of an HTTP header.
        headers = {**request.headers, "Idempotency-Key": json.dumps(self.text)}
        return replace(request, url=_url(request.url, idempotency_ttl=f"{self._life}s"), headers=headers)


class _Patience(NamedTuple):
    # The time to log in or to connect.
    setup: float
    # The longest silence afterwards.
    silence: float
    is_stopped: _Stop


class _Retries:
    """Random pauses that grow, until a deadline."""

    def __init__(self, seconds: float) -> None:
        self._end, self._reserve, self._pause = time.monotonic() + seconds, seconds / 10, 0.01

    def seconds_left(self) -> float:
        return max(self._end - time.monotonic(), self._reserve)

    def pause(self, is_stopped: _Stop) -> bool:
        """Returns False if no time is left for another attempt."""
        seconds, self._pause = self._pause * random.random(), min(2 * self._pause, 0.5)
        spare = self._end - self._reserve - time.monotonic()
        return spare > 0 and _sleep(min(seconds, spare), is_stopped)


class _PerProcess[T]:
    """An object that a forked child creates anew, because a thread that it lacks may have been using it."""

    def __init__(self, create: Callable[[], T]) -> None:
        self._create = create
        self._objects: dict[int, T] = {}

    def get(self) -> T:
        return self._objects.get(os.getpid()) or self._objects.setdefault(os.getpid(), self._create())


class _Queue:
    """Limits the requests in flight. The time in the queue counts as a timeout only while no member responds."""

    def __init__(self) -> None:
        self._slots, self._heard = threading.Semaphore(_REQUESTS_MAX), 0.0

    def check_progress(self, since: float, timeout: float) -> None:
        # The first timeout may be that of one member that hangs.
        if time.monotonic() - max(since, self._heard) > 2 * timeout:
            raise Refused("unreachable", "no member has responded to the earlier calls")

    @contextlib.contextmanager
    def turn(self, timeout: float) -> Iterator[None]:
        since = time.monotonic()
        with self._slots:
            self.check_progress(since, timeout)
            try:
                yield
            except RevgateError as error:
                if not _is_temporary(error):
                    self._heard = time.monotonic()
                raise
            self._heard = time.monotonic()


class _Credentials:
    def __init__(self, user: str | None, password: str | None, token: str | None, file: Any) -> None:
        self._login = None if user is None else _json(name=user, password=password)
        self.file = None if file is None else Path(file)
        self.can_change = bool(self._login or self.file)
        self._token = None if token is None else _checked_token(token)
        self._mutex = _PerProcess(threading.Lock)
        self._refusal: Refused | None = None

    def token(self, transport: _Transport, endpoint: SplitResult, patience: _Patience, refused: str | None) -> str:
        """Returns a token, or an empty text if none is needed. Logs in if the current token is the `refused` one."""
        if self.file:
            try:
                return _checked_token(self.file.read_text(errors="replace"))
            except (OSError, ValueError) as error:
                raise Refused("unauthenticated", f"failed to read the token file: {error}") from None
        if self._login and self._token in (None, refused):
            earlier, mutex, end = self._refusal, self._mutex.get(), time.monotonic() + patience.setup
            while not mutex.acquire(timeout=_STOP_CHECK_SECONDS):
                if patience.is_stopped():
                    raise _stopped(Refused)
                if time.monotonic() >= end:
                    raise Refused("unreachable", "the login of another thread has not ended")
            try:
                # Threads that have waited for a login share its result.
                if self._refusal and self._refusal is not earlier:
                    raise copy.copy(self._refusal)
                if self._token in (None, refused):
                    self._token = self._log_in(transport, endpoint, patience._replace(silence=patience.setup))
            finally:
                mutex.release()
        return self._token or ""

    def _log_in(self, transport: _Transport, endpoint: SplitResult, patience: _Patience) -> str:
        request = _Request("POST", "/v3/auth/authenticate", self._login)
        try:
            with transport.open(endpoint, request, patience) as response:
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
            # Python would refuse a CA without `keyUsage`, which revgate, etcd and curl accept.
            tls.verify_flags &= ~ssl.VERIFY_X509_STRICT
        self._tls = tls if isinstance(tls, ssl.SSLContext) else None
        self.current, self.closings, self.keyless_until = self.endpoints[0], 0, -math.inf
        # Each connection has its endpoint, and the time of its last use.
        # Threads use only atomic operations of the dictionary, so it needs no mutex.
        self._idle: dict[_Socket, tuple[SplitResult, float]] = {}
        weakref.finalize(self, _close_all, self._idle)

    def close(self) -> None:
        self.closings += 1
        _close_all(self._idle)

    def leave(self, endpoint: SplitResult) -> None:
        """Moves on to the next endpoint, unless another thread has done so."""
        if self.current == endpoint:
            self.current = self.endpoints[(self.endpoints.index(endpoint) + 1) % len(self.endpoints)]

    @contextlib.contextmanager
    def open(self, endpoint: SplitResult, request: _Request, patience: _Patience) -> Iterator[HTTPResponse]:
        """Yields a successful response."""
        if patience.is_stopped():
            raise _stopped(Refused)
        sock, is_reusable = self._take(endpoint) or self._connect(endpoint, patience), False
        connection = HTTPConnection(endpoint.netloc)
        connection.sock = sock.allow(patience.silence, patience.is_stopped)
        try:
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
            if patience.is_stopped():
                raise _stopped(OutcomeUnknown) from None
            # In TLS 1.3, the refusal of a client's certificate arrives in place of the first response.
            if _is_certificate_refused(error):
                raise _unreachable(endpoint, error) from None
            code = "silent" if isinstance(error, TimeoutError) else "broken"
            raise OutcomeUnknown(code, f"no valid response from {endpoint.netloc}: {type(error).__name__}") from None
        finally:
            if is_reusable and connection.sock and len(self._idle) < _REQUESTS_MAX and not patience.is_stopped():
                self._idle[sock.allow(0, _never)] = endpoint, time.monotonic()
            else:
                sock.raw.close()

    def _take(self, endpoint: SplitResult) -> _Socket | None:
        while True:
            try:
                sock, (target, used) = self._idle.popitem()
            except KeyError:
                return None
            if target == endpoint and time.monotonic() < used + _IDLE_SECONDS_MAX and sock.is_open():
                return sock
            sock.raw.close()

    def _connect(self, endpoint: SplitResult, patience: _Patience) -> _Socket:
        port = endpoint.port or (443 if endpoint.scheme == "https" else 80)
        try:
            *earlier, last = socket.getaddrinfo(endpoint.hostname, port, type=socket.SOCK_STREAM)
            for address in earlier:
                try:
                    return self._connect_to(endpoint, address, patience)
                except OSError as error:
                    if isinstance(error, ssl.SSLError):
                        raise
            return self._connect_to(endpoint, last, patience)
        except _NETWORK_ERRORS as error:
            raise (_stopped(Refused) if patience.is_stopped() else _unreachable(endpoint, error)) from None

    def _connect_to(self, endpoint: SplitResult, address: Any, patience: _Patience) -> _Socket:
        family, *_, target = address
        sock = _Socket(socket.socket(family)).allow(patience.setup, patience.is_stopped)
        try:
            sock.connect(target)
            if self._tls and endpoint.scheme == "https":
                sock.secure(self._tls, endpoint.hostname)
        except BaseException:
            sock.raw.close()
            raise
        return sock


class _Socket:
    """A socket for `HTTPConnection` whose waits can be stopped. It belongs to one process."""

    def __init__(self, raw: socket.socket) -> None:
        self.raw, self._process = raw, os.getpid()
        self.allow(0, _never)

    def allow(self, silence: float, is_stopped: _Stop) -> _Socket:
        """Sets the limits of the next request."""
        # The request gets a moment before a stop counts, so that the cleanup after it does not overtake it.
        self._silence, self._is_stopped, self._stops_from = silence, is_stopped, time.monotonic() + _STOP_CHECK_SECONDS
        return self

    def connect(self, address: Any) -> None:
        self.raw.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.raw.setblocking(False)
        with contextlib.suppress(BlockingIOError):
            self.raw.connect(address)
        with selectors.DefaultSelector() as selector:
            selector.register(self.raw, selectors.EVENT_WRITE)

            def finish(seconds: float) -> None:
                if not selector.select(seconds):
                    raise TimeoutError("timed out")

            self._wait(finish)
        if number := self.raw.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR):
            raise OSError(number, os.strerror(number))

    def secure(self, context: ssl.SSLContext, host: str | None) -> None:
        self.raw = secured = context.wrap_socket(self.raw, server_hostname=host, do_handshake_on_connect=False)
        self._block(secured.do_handshake)

    def is_open(self) -> bool:
        """Only a connection that the server has not closed has nothing to read."""
        try:
            if self._process == os.getpid():
                self.raw.setblocking(False)
                self.raw.recv(1)
        except OSError as error:
            return isinstance(error, BlockingIOError | ssl.SSLWantReadError)
        return False

    def sendall(self, data: bytes) -> None:
        rest = memoryview(data)
        while rest:
            rest = rest[self._block(functools.partial(self.raw.send, rest)) :]

    def receive(self, buffer: Any) -> int:
        return self._block(lambda: self.raw.recv_into(buffer))

    def makefile(self, _mode: str) -> io.BufferedReader:
        return io.BufferedReader(_Reader(self))

    def close(self) -> None:
        """Does nothing, because `HTTPConnection` calls this before the last response is read."""

    def _block[T](self, operation: Callable[[], T]) -> T:
        def attempt(seconds: float) -> T:
            self.raw.settimeout(seconds)
            return operation()

        return self._wait(attempt)

    def _wait[T](self, attempt: Callable[[float], T]) -> T:
        """Repeats an attempt with a short timeout until the silence is too long."""
        end = time.monotonic() + self._silence
        while True:
            now = time.monotonic()
            if self._process != os.getpid() or (now >= self._stops_from and self._is_stopped()):
                raise OSError("the connection was given up")
            try:
                return attempt(min(max(end - now, 0.001), _STOP_CHECK_SECONDS))
            except TimeoutError:
                if time.monotonic() >= end:
                    raise


class _Reader(io.RawIOBase):
    def __init__(self, sock: _Socket) -> None:
        self._sock = sock

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: Any) -> int:
        return self._sock.receive(buffer)


def _close_all(connections: dict[_Socket, Any]) -> None:
    with contextlib.suppress(KeyError):
        while True:
            connections.popitem()[0].raw.close()


def _never() -> bool:
    return False


def _stop_of(event: threading.Event | asyncio.Event | None) -> _Stop:
    return _never if event is None else event.is_set


def _sleep(seconds: float, is_stopped: _Stop) -> bool:
    """Returns False after a stop."""
    end = time.monotonic() + seconds
    while not is_stopped():
        if (left := end - time.monotonic()) <= 0:
            return True
        time.sleep(min(left, _STOP_CHECK_SECONDS))
    return False


def _notify(loop: asyncio.AbstractEventLoop, callback: Callable[[], object]) -> None:
    # A closed loop has no task that waits.
    with contextlib.suppress(RuntimeError):
        loop.call_soon_threadsafe(callback)


def _stopped(kind: type[RevgateError]) -> RevgateError:
    return kind("stopped", "the call was stopped, or its client was closed")


def _is_certificate_refused(error: Exception) -> bool:
    reason = getattr(error, "reason", "") if isinstance(error, ssl.SSLError) else ""
    return bool(re.search("ALERT_.*(CERTIFICATE|UNKNOWN_CA|ACCESS_DENIED|DECRYPT_ERROR)", reason or ""))


def _unreachable(endpoint: SplitResult, error: Exception) -> Refused:
    cause = f"it refuses the certificate of this client: {error}" if _is_certificate_refused(error) else error
    return Refused("unreachable", f"failed to connect to {endpoint.netloc}: {cause}")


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
            # A member of 1.2 refuses the parameter or the header as unknown.
            is_about_key = "Idempotency-Key" in request.headers and re.search("idempotency(_ttl|-key)", detail)
            code = "idempotency_unsupported" if code == "bad_request" and is_about_key else code
            is_refused = status < 500 or code in ("unavailable", "no_space", "quota_exceeded")
            return (Refused if is_refused else OutcomeUnknown)(code, detail, status, problem)
        case {"code": int(number), "message": str(detail)} if status < 500 and request.url.startswith("/v3/"):
            codes = {5: "not_found", 7: "forbidden", 8: "unavailable", 16: "unauthenticated"}
            code = "exists" if "lease already exists" in detail else codes.get(number, "bad_request")
            is_anonymous = "user name is empty" in detail
            detail += f": {problem['advice']}" if "advice" in problem else ""
            return Refused("unauthenticated" if is_anonymous else code, detail, status, problem)
    # The body is omitted, because the error page of a proxy may repeat the request with its credentials.
    return (Refused if status < 500 else OutcomeUnknown)("unexpected", f"the response has status {status}", status)


def _is_temporary(error: RevgateError) -> bool:
    return isinstance(error, OutcomeUnknown) or error.code in ("unreachable", "unavailable", "replaced")


def _is_recorded(error: RevgateError) -> bool:
    """Returns True for a refusal that the server records, so that it holds for all attempts with the key."""
    return bool(error.problem) and error.code in ("changed", "exists", "has_lease", "not_a_number", "not_found")


def _may_pass(error: RevgateError) -> bool:
    """Returns True if a later attempt may get past this refusal to the result of an earlier one."""
    codes = "unexpected", "unauthenticated", "forbidden", "no_space", "quota_exceeded"
    return error.code in codes and not error._is_wrong_password


@contextlib.contextmanager
def _resuming(key: str | None) -> Iterator[None]:
    """Keeps the outcome of an earlier call unknown. A caller gets a generated key only from such a call."""
    try:
        yield
    except Refused as error:
        is_resumed = isinstance(key, str) and _IdempotencyKey.GENERATED.fullmatch(key)
        if not is_resumed or _is_recorded(error) or error.code == "idempotency_mismatch":
            raise
        unknown = OutcomeUnknown(*error.args)
        unknown.idempotency_key = key
        raise unknown from None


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
        client._call(_Request("DELETE", _url("/kv", key=key), None, {"If-Match": str(revision)}))
    except Refused as error:
        if error.code != "changed":
            raise
        return not error.problem["revision"]
    return True


def _url(path: str, **query: object) -> str:
    """Names go into the query, because proxies rewrite paths that contain `..` or `//`."""
    given = {name: value for name, value in query.items() if value is not None}
    return f"{path}?{urlencode(given, doseq=True, quote_via=quote, errors='surrogateescape')}"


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
