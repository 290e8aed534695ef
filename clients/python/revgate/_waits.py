"""Waits that end at a deadline, or when a call is stopped."""

import asyncio
import contextlib
import random
import time
from collections.abc import Iterator
from typing import Any, Self


class Stop:
    """Ends calls. Unlike a cancellation, it lets them report whether a write may have happened."""

    def __init__(self) -> None:
        # Setting this field alone prevents further attempts, and lets the current one finish.
        self.is_set = False
        self.deadlines: set[Deadline] = set()

    def set(self) -> None:
        self.is_set = True
        for deadline in self.deadlines:
            deadline.expire()

    @contextlib.contextmanager
    def following(self, event: asyncio.Event | None) -> Iterator[None]:
        """Sets this stop when the program sets its event."""

        async def follow(event: asyncio.Event) -> None:
            await event.wait()
            self.set()

        task = event and asyncio.create_task(follow(event), eager_start=True)
        try:
            yield
        finally:
            if task:
                task.cancel()


Stops = tuple[Stop, ...]


def is_stopped(stops: Stops) -> bool:
    for stop in stops:
        if stop.is_set:
            return True
    return False


class Deadline:
    """An `asyncio.timeout` that also raises `TimeoutError` at a stop."""

    def __init__(self, seconds: float | None, stops: Stops) -> None:
        self._timeout, self._stops, self._is_final = asyncio.timeout(seconds), stops, False

    async def __aenter__(self) -> Self:
        if is_stopped(self._stops):
            raise TimeoutError
        await self._timeout.__aenter__()
        for stop in self._stops:
            stop.deadlines.add(self)
        return self

    async def __aexit__(self, *error: Any) -> None:
        for stop in self._stops:
            stop.deadlines.discard(self)
        await self._timeout.__aexit__(*error)

    def reset(self, seconds: float | None) -> None:
        if not (self._is_final or self._timeout.expired()):
            self._timeout.reschedule(None if seconds is None else asyncio.get_running_loop().time() + seconds)

    def expire(self) -> None:
        self.reset(0)
        self._is_final = True


async def sleep(seconds: float, stops: Stops) -> bool:
    """Returns False after a stop."""
    with contextlib.suppress(TimeoutError):
        async with Deadline(None, stops):
            await asyncio.sleep(seconds)
    return not is_stopped(stops)


class Retries:
    """Random pauses that grow, until a deadline."""

    def __init__(self, seconds: float) -> None:
        self._end, self._reserve, self._pause = time.monotonic() + seconds, seconds / 10, 0.01

    def seconds_left(self) -> float:
        return max(self._end - time.monotonic(), self._reserve)

    async def pause(self, stops: Stops) -> bool:
        """Returns False if no time is left for another attempt, or after a stop."""
        seconds, self._pause = self._pause * random.random(), min(2 * self._pause, 0.5)
        spare = self._end - self._reserve - time.monotonic()
        return spare > 0 and await sleep(min(seconds, spare), stops)
