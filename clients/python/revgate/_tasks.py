"""Work that goes on beside the calls of a program."""

import asyncio
import contextlib
from collections.abc import Coroutine, Iterator
from typing import Any


class Tasks:
    """Keeps tasks alive, because an event loop refers to them only weakly."""

    def __init__(self) -> None:
        self._running: set[asyncio.Future[Any]] = set()

    def start[T](self, coroutine: Coroutine[Any, Any, T]) -> asyncio.Task[T]:
        task = asyncio.create_task(coroutine, name="revgate")
        self._add(task)
        return task

    @contextlib.contextmanager
    def block(self) -> Iterator[None]:
        """Makes `join` wait for a part of the program's own task."""
        self._add(end := asyncio.get_running_loop().create_future())
        try:
            yield
        finally:
            end.cancel()

    async def join(self) -> None:
        """Waits for the work that has begun so far."""
        if self._running:
            await asyncio.wait(self._running)

    def _add(self, future: asyncio.Future[Any]) -> None:
        self._running.add(future)
        future.add_done_callback(self._running.discard)
