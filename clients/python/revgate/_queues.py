"""Queues that limit concurrent work. A wait in them counts as a timeout only while nothing progresses."""

import asyncio
import contextlib
import time
import weakref
from collections.abc import AsyncIterator

from .errors import Refused, RevgateError, is_temporary

_REQUESTS_MAX = 32


class RequestQueue:
    """Limits the requests in flight."""

    def __init__(self) -> None:
        self._slots, self._heard = asyncio.Semaphore(_REQUESTS_MAX), 0.0

    async def enter(self, timeout: float) -> None:
        since = time.monotonic()
        await self._slots.acquire()
        # The first timeout may be that of one member that hangs.
        if time.monotonic() - max(since, self._heard) > 2 * timeout:
            self._slots.release()
            raise Refused("unreachable", "no member has responded to the earlier calls")

    def leave(self, error: BaseException | None) -> None:
        if error is None or (isinstance(error, RevgateError) and not is_temporary(error)):
            self._heard = time.monotonic()
        self._slots.release()


class UpdateQueues:
    """Lets the updates of one key run one after another, because all but one of concurrent updates conflict."""

    def __init__(self) -> None:
        self._queues = weakref.WeakValueDictionary[str, _UpdateQueue]()

    def of(self, key: str) -> _UpdateQueue:
        return self._queues.setdefault(key, _UpdateQueue())


class _UpdateQueue:
    def __init__(self) -> None:
        self._mutex, self._succeeded = asyncio.Lock(), 0.0

    @contextlib.asynccontextmanager
    async def turn(self, timeout: float) -> AsyncIterator[None]:
        """Goes ahead if no update succeeds for `timeout`. The condition of each write keeps that safe."""
        since, has_mutex = time.monotonic(), False
        while not has_mutex and (seconds := max(since, self._succeeded) + timeout - time.monotonic()) > 0:
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(seconds):
                    has_mutex = await self._mutex.acquire()
        try:
            yield
            self._succeeded = time.monotonic()
        finally:
            if has_mutex:
                self._mutex.release()
