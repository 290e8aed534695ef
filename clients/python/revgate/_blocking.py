"""The client for threads. It runs the calls of `AsyncClient` in the background, and waits for them."""

import functools
import os
import threading
import weakref
from collections import deque
from collections.abc import Callable, Coroutine, Sequence
from typing import Any, Concatenate, Self

from . import _wire as wire
from ._asyncio import AsyncClient, AsyncHeld, AsyncLock, AsyncSubscription
from ._background import Background, Call, polled
from ._caller import Cluster
from ._credentials import Credentials, Login
from ._endpoints import Endpoints, Tls
from ._kept import KeptKey
from ._mirror import MirrorFeed
from ._session import Sessions
from .records import Entry, Event, Names, State, Value

# The time for the login of a `Mirror`.
_LOGIN_SECONDS = 10


class _Wrapper[Inner]:
    def __init__(self, inner: Inner, background: Background) -> None:
        self._inner, self._background = inner, background


def _blocking[Inner, **Arguments, T](
    method: Callable[Concatenate[Inner, Arguments], Coroutine[Any, Any, T]],
) -> Callable[Concatenate[_Wrapper[Inner], Arguments], T]:
    @functools.wraps(method, assigned=["__name__", "__doc__"])
    def call(self: _Wrapper[Inner], /, *arguments: Arguments.args, **options: Arguments.kwargs) -> T:
        return self._background.run(method(self._inner, *arguments, **options))

    return call


class Client(_Wrapper[AsyncClient]):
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
        tls: Tls = None,
    ) -> None:
        inner = AsyncClient(
            endpoints, user=user, password=password, token=token, token_file=token_file, timeout=timeout, tls=tls
        )
        super().__init__(inner, Background())
        weakref.finalize(self, self._background.retire).atexit = False

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Stops the calls that are running, and closes the connections. Held keys and locks have their `release`."""
        self._background.clean_up(self._inner.close())
        self._background.retire()

    get = _blocking(AsyncClient.get)
    list = _blocking(AsyncClient.list)
    history = _blocking(AsyncClient.history)
    put = _blocking(AsyncClient.put)
    delete = _blocking(AsyncClient.delete)
    add = _blocking(AsyncClient.add)
    transaction = _blocking(AsyncClient.transaction)
    copy = _blocking(AsyncClient.copy)
    move = _blocking(AsyncClient.move)

    def update(self, key: str, change: Callable[[bytes | None], Value], *, ttl: float | None = None) -> Entry:
        """Writes `change(old value)`, and begins again if another client has written first."""
        call = Call(self._background)
        return call.run(self._inner.update(key, lambda old: call.delegate(lambda: change(old)), ttl=ttl))

    def mirror(
        self, prefix: Names, *, keys: Names = (), match: Names = (), stop: threading.Event | None = None
    ) -> Subscription[State]:
        """Gives the newest complete state whenever there is a new one. Raises `Refused` if a retry cannot succeed."""
        states = self._inner.mirror(prefix, keys=keys, match=match, stop=polled(stop))
        return Subscription(states, self._background)

    def watch(
        self,
        prefix: Names,
        *,
        keys: Names = (),
        match: Names = (),
        since: int | None = None,
        prev: bool = False,
        stale: bool = False,
        stop: threading.Event | None = None,
    ) -> Subscription[Event]:
        """Gives every change after the revision `since`, or from now on. Raises `compacted` if changes are lost."""
        events = self._inner.watch(
            prefix, keys=keys, match=match, since=since, prev=prev, stale=stale, stop=polled(stop)
        )
        return Subscription(self._background.run(events.__aenter__()), self._background)

    def hold(self, key: str, value: Value, *, ttl: float = 10) -> Held:
        """Writes a key, and keeps it alive until `release`."""
        return Held(self._open(self._inner.hold(key, value, ttl=ttl)), self._background)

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
        opening = self._inner.lock(name, holder=holder, ttl=ttl, wait=wait, stop=polled(stop))
        return Lock(self._open(opening), self._background)

    def _open[Handle: AsyncHeld | AsyncLock](self, opening: Coroutine[Any, Any, Handle]) -> Handle:
        return Call(self._background).run(opening, undo=lambda handle: handle._kept.abandon())


class Subscription[T](_Wrapper[AsyncSubscription[T]]):
    """The states of a mirror, or the events of a watch."""

    def __init__(self, inner: AsyncSubscription[T], background: Background) -> None:
        super().__init__(inner, background)
        self._items = deque[T]()

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> T:
        if self._inner._feed.is_inherited() and not self._inner._feed.is_stopped():
            self._inner = AsyncSubscription(self._inner._feed.forked())
        if not (self._items or self._inner._feed.is_stopped()):
            self._background.run(self._fill())
        if not self._items or self._inner._feed.is_stopped():
            raise StopIteration
        return self._items.popleft()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        self._inner._feed.stop()

    async def _fill(self) -> None:
        """Stores the items at once, so that Ctrl+C in the waiting thread loses none."""
        self._items.extend(await self._inner._feed.take())


class Mirror:
    """A mirror without a client. It reports every failure in `stale`, and tries again.

    `endpoints` is the URL of a proxy, or those of the members. `login` returns a name and a password when needed.
    """

    def __init__(
        self,
        endpoints: str | Sequence[str],
        folder: Names,
        login: Login | None = None,
        *,
        keys: Names = (),
        match: Names = (),
    ) -> None:
        self._cluster = Cluster(Endpoints(endpoints, None), Credentials(login, token=""), _LOGIN_SECONDS)
        self._query = wire.selection(folder, keys, match)

    def __iter__(self) -> Subscription[State]:
        feed = MirrorFeed(Sessions(self._cluster), self._query, None, never_fails=True)
        return Subscription(AsyncSubscription(feed), Background())


class _KeyHandle[Inner: AsyncHeld | AsyncLock](_Wrapper[Inner]):
    def __init__(self, inner: Inner, background: Background) -> None:
        super().__init__(inner, background)
        self.key = inner.key

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: object, *_: object) -> None:
        self._background.clean_up(self._inner.__aexit__(kind))

    def release(self) -> None:
        """Ends the renewals, and deletes the key unless another client has written it."""
        self._background.run(self._inner.release())


class Held(_KeyHandle[AsyncHeld]):
    """A key that exists while this process runs."""

    set = _blocking(AsyncHeld.set)


class Lock(_KeyHandle[AsyncLock]):
    """A lock that this process holds. `lost` is set as soon as it may have ended, and by `release`."""

    def __init__(self, inner: AsyncLock, background: Background) -> None:
        super().__init__(inner, background)
        self.revision = inner.revision
        self.lost: threading.Event = _Lost(inner._kept)

    put = _blocking(AsyncLock.put)
    transaction = _blocking(AsyncLock.transaction)


class _Lost(threading.Event):
    """Is right even if the process was paused. In a forked child, the lock of the parent is lost."""

    def __init__(self, kept: KeptKey) -> None:
        super().__init__()
        self._kept = kept
        kept.listeners.append(self.set)

    def is_set(self) -> bool:
        return super().is_set() or self._kept.has_ended()

    def wait(self, timeout: float | None = None) -> bool:
        return self.is_set() or super().wait(timeout)
