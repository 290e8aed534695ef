"""The client for asyncio. The blocking client runs these same calls."""

import asyncio
import builtins
import math
import os
import weakref
from collections import deque
from collections.abc import Coroutine, Generator, Sequence
from contextlib import AbstractAsyncContextManager
from typing import Any, Literal, Self

from . import _keys as keys_api
from . import _wire as wire
from ._caller import Caller, Cluster
from ._credentials import Credentials
from ._endpoints import Endpoints, Tls
from ._feed import Feed
from ._held import KeptValue
from ._kept import KeptKey
from ._lock import KeptLock
from ._mirror import MirrorFeed
from ._session import Sessions
from ._watch import WatchFeed
from .records import Committed, Copied, Entry, Event, Listing, Names, State, Steps, Value


class AsyncClient:
    """Calls the members of one cluster, or a proxy, from one event loop. All times are seconds."""

    def __init__(
        self,
        endpoints: str | Sequence[str],
        *,
        user: str | None = None,
        password: str | None = None,
        token: str | None = None,
        token_file: str | os.PathLike[str] | None = None,
        timeout: float = 10,
        tls: Tls = None,
    ) -> None:
        credentials = Credentials.given(user, password, token, token_file)
        if timeout is None or not 0 < timeout < math.inf:
            raise ValueError("timeout must be a positive number of seconds")
        self._sessions = Sessions(Cluster(Endpoints(endpoints, tls), credentials, timeout))

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    async def close(self) -> None:
        """Stops the calls that are running, and closes the connections. Held keys and locks have their `release`."""
        await self._sessions.current().close()

    async def get(self, key: str, *, revision: int | None = None, stale: bool = False) -> Entry | None:
        """Returns None if the key does not exist. With `stale`, one member answers without a quorum."""
        if revision is None and not stale:
            return await self._sessions.current().batches.get(key)
        return await keys_api.get(self._caller, key, revision, bool(stale))

    async def list(
        self,
        prefix: Names,
        *,
        keys: Names = (),
        match: Names = (),
        revision: int | None = None,
        limit: int | None = None,
        next: str | None = None,
        stale: bool = False,
    ) -> Listing:
        """Returns the keys that start with `prefix`, at one revision: all of them, or a page of `limit` keys."""
        query = {**wire.selection(prefix, keys, match), "revision": revision, "stale": bool(stale)}
        return await keys_api.listing(self._caller, query, limit, next)

    async def history(self, key: str, *, limit: int | None = None) -> builtins.list[Event]:
        """Returns the changes of a key that are not compacted, newest first."""
        return await keys_api.history(self._caller, key, limit)

    async def put(
        self,
        key: str,
        value: Value,
        *,
        if_revision: int | None = None,
        ttl: float | None = None,
        idempotency_key: str | None = None,
    ) -> int:
        """Returns the new revision. With `if_revision=0`, the key must not exist."""
        data = wire.as_bytes(value)
        written = await keys_api.write(self._caller, "put", key, if_revision, idempotency_key, value=data, ttl=ttl)
        return written.revision

    async def delete(self, key: str, *, if_revision: int | None = None, idempotency_key: str | None = None) -> bool:
        """Returns True if the key existed."""
        written = await keys_api.write(self._caller, "delete", key, if_revision, idempotency_key)
        return bool(written.results[0]["deleted"])

    async def add(
        self, key: str, amount: int = 1, *, ttl: float | None = None, idempotency_key: str | None = None
    ) -> int:
        """Returns the sum. The TTL applies only if the call creates the key."""
        written = await keys_api.write(self._caller, "add", key, None, idempotency_key, value=str(amount), ttl=ttl)
        return int(written.results[0].value)

    async def update(self, key: str, change: keys_api.Change, *, ttl: float | None = None) -> Entry:
        """Writes `change(old value)`, and begins again if another client has written first."""
        caller = self._caller
        async with self._sessions.current().updates.of(key).turn(caller.timeout):
            return await keys_api.update(caller, key, change, ttl)

    async def transaction(
        self, steps: Steps, conditions: Steps = (), *, idempotency_key: str | None = None
    ) -> Committed:
        """Applies all steps if all conditions hold. They have the form of `do` and `if` in docs/keys.md."""
        return await keys_api.transaction(self._caller, steps, conditions, idempotency_key)

    async def copy(
        self,
        source: str,
        to: str,
        *,
        replace: bool = False,
        revision: int | None = None,
        leases: Literal["keep", "drop", "drop_ended"] | None = None,
        exclude: Names = (),
        conditions: Steps = (),
        idempotency_key: str | None = None,
    ) -> Copied:
        """Copies a key or a folder in one revision. `replace` also deletes the keys that the source lacks."""
        step = wire.given(copy=source, to=to, replace=replace, revision=revision, leases=leases)
        if excluded := wire.as_list(exclude):
            step["except"] = excluded
        return await keys_api.copy(self._caller, step, conditions, idempotency_key)

    async def move(
        self, source: str, to: str, *, replace: bool = False, conditions: Steps = (), idempotency_key: str | None = None
    ) -> Copied:
        """Renames a key or a folder in one revision."""
        step = {"move": source, "to": to, "replace": replace}
        return await keys_api.copy(self._caller, step, conditions, idempotency_key)

    def mirror(
        self, prefix: Names, *, keys: Names = (), match: Names = (), stop: asyncio.Event | None = None
    ) -> AsyncSubscription[State]:
        """Gives the newest complete state whenever there is a new one. Raises `Refused` if a retry cannot succeed."""
        query = wire.selection(prefix, keys, match)
        return AsyncSubscription(MirrorFeed(self._sessions, query, stop, never_fails=False))

    def watch(
        self,
        prefix: Names,
        *,
        keys: Names = (),
        match: Names = (),
        since: int | None = None,
        prev: bool = False,
        stale: bool = False,
        stop: asyncio.Event | None = None,
    ) -> AsyncSubscription[Event]:
        """Gives every change after the revision `since`, or from now on. Raises `compacted` if changes are lost."""
        query = {**wire.selection(prefix, keys, match), "prev": bool(prev), "stale": bool(stale)}
        return AsyncSubscription(WatchFeed(self._sessions, query, stop, since))

    def hold(self, key: str, value: Value, *, ttl: float = 10) -> _Opening[AsyncHeld]:
        """Writes a key, and keeps it alive until `release`. For `await` or `async with`."""

        async def start() -> AsyncHeld:
            kept = KeptValue(self._sessions, key, ttl)
            await kept.hold(value)
            return AsyncHeld(kept)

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
        """Waits for a lock. Raises `Refused`, with the code `locked` after `wait`, or `stopped` after `stop`."""

        async def acquire() -> AsyncLock:
            kept = KeptLock(self._sessions, name, holder, ttl)
            await kept.acquire(math.inf if wait is None else wait, stop)
            return AsyncLock(kept)

        return _Opening(acquire())

    @property
    def _caller(self) -> Caller:
        return self._sessions.current().caller


class AsyncSubscription[T]:
    """The states of a mirror, or the events of a watch. A cancelled wait loses nothing, and does not end it."""

    def __init__(self, feed: Feed[T]) -> None:
        self._feed, self._items = feed, deque[T]()

    def __del__(self) -> None:
        self._feed.stop()

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> T:
        if not self._items:
            self._items.extend(await self._feed.take())
        if not self._items or self._feed.is_stopped():
            raise StopAsyncIteration
        return self._items.popleft()

    async def __aenter__(self) -> Self:
        try:
            await self._feed.start()
        except BaseException:
            self._feed.stop()
            raise
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.aclose()

    async def aclose(self) -> None:
        self._feed.stop()
        await self._feed.join()


class _AsyncKeyHandle[Kept: KeptKey]:
    def __init__(self, kept: Kept) -> None:
        self.key, self._kept = kept.key, kept

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, kind: object, *_: object) -> None:
        await self._kept.leave_block(is_failure=kind is not None)

    async def release(self) -> None:
        """Ends the renewals, and deletes the key unless another client has written it."""
        await self._kept.release()


class AsyncHeld(_AsyncKeyHandle[KeptValue]):
    """A key that exists while this process runs."""

    async def set(self, value: Value) -> None:
        """Writes another value. After `OutcomeUnknown`, the attempts go on in the background."""
        await self._kept.set(value)


class AsyncLock(_AsyncKeyHandle[KeptLock]):
    """A lock that this process holds. `lost` is set as soon as it may have ended, and by `release`."""

    def __init__(self, kept: KeptLock) -> None:
        super().__init__(kept)
        self.revision, kept.handle = kept.revision, weakref.ref(self)
        self.lost: asyncio.Event = _Lost(kept)

    async def put(
        self,
        key: str,
        value: Value,
        *,
        if_revision: int | None = None,
        ttl: float | None = None,
        idempotency_key: str | None = None,
    ) -> int:
        """Like the client's `put`, but writes only while the lock is held."""
        step = wire.single_step("put", key, if_revision, value=wire.as_bytes(value), ttl=ttl)
        return (await self._kept.transaction(*step, idempotency_key)).revision

    async def transaction(
        self, steps: Steps, conditions: Steps = (), *, idempotency_key: str | None = None
    ) -> Committed:
        """Like the client's `transaction`, but writes only while the lock is held."""
        return await self._kept.transaction(steps, conditions, idempotency_key)


class _Lost(asyncio.Event):
    """`is_set` is right even while the event loop is blocked."""

    def __init__(self, kept: KeptKey) -> None:
        super().__init__()
        self._kept = kept
        kept.listeners.append(self.set)

    def is_set(self) -> bool:
        return super().is_set() or self._kept.has_ended()

    async def wait(self) -> Literal[True]:
        return True if self.is_set() else await super().wait()


class _Opening[Handle: AbstractAsyncContextManager[Any, None]](Coroutine[Any, Any, Handle]):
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

    async def __aexit__(self, *error: Any) -> None:
        await self._handle.__aexit__(*error)
