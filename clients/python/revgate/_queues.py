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
        has_mutex = await self._acquire(timeout)
        try:
            yield
            self._succeeded = time.monotonic()
        finally:
            if has_mutex:
                self._mutex.release()

    async def _acquire(self, timeout: float) -> bool:
        """Waits in one call, because a second one would begin at the end of the queue."""
        loop, since, has_mutex = asyncio.get_running_loop(), time.monotonic(), False
        limit = asyncio.timeout(None)
        timer: asyncio.TimerHandle

        def check_progress() -> None:
            nonlocal timer
            if (seconds := max(since, self._succeeded) + timeout - time.monotonic()) > 0:
                timer = loop.call_later(seconds, check_progress)
            else:
                limit.reschedule(loop.time())

        timer = loop.call_later(timeout, check_progress)
        try:
            with contextlib.suppress(TimeoutError):
                async with limit:
                    has_mutex = await self._mutex.acquire()
        finally:
            timer.cancel()
        return has_mutex
