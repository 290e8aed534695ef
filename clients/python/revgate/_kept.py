"""The life of a key that a client renews: the common part of held keys and locks."""

import asyncio
import math
import os
from abc import ABC, abstractmethod
from collections.abc import Callable, Coroutine
from dataclasses import replace
from typing import Any

from ._caller import Caller
from ._session import Sessions
from ._waits import Deadline, Stop
from .errors import RevgateError, WrongPassword, log, stopped

# Time for removing a key after an exception, such as Ctrl+C or a cancellation.
CLEANUP_SECONDS = 3


class KeptKey(ABC):
    def __init__(self, sessions: Sessions, key: str, ttl: float) -> None:
        if ttl is None or not 0 < ttl < math.inf:
            raise ValueError("ttl must be a positive number of seconds")
        self.key, self._sessions, self._ttl = key, sessions, math.ceil(ttl)
        self.listeners: list[Callable[[], None]] = []
        self._process, self._has_ended, self._needs_removal = os.getpid(), False, False
        self._renewals: asyncio.Task[None] | None = None
        # The last request that can create something, and the stop of its repetitions.
        self._creation: asyncio.Task[Any] | None = None
        self._creation_stop = Stop()

    def is_inherited(self) -> bool:
        """Returns True in a forked child, which must leave the key and the tasks to its parent."""
        return self._process != os.getpid()

    def has_ended(self) -> bool:
        return self._has_ended or self.is_inherited()

    def end(self) -> None:
        """Ends the renewals."""
        if self._has_ended or self.is_inherited():
            return
        self._has_ended = True
        if self._renewals:
            self._renewals.cancel()
        for listener in self.listeners:
            listener()

    async def release(self) -> None:
        self.end()
        try:
            await self._remove_once(math.inf)
        except asyncio.CancelledError:
            await self.abandon()
            raise

    async def leave_block(self, is_failure: bool) -> None:
        """Releases the key at the end of a `with` block, where an error would hide the outcome of the block."""
        await (self.abandon() if is_failure else self._logged(self.release()))

    async def abandon(self) -> None:
        """Releases the key in a hurry. After a further cancellation, the removal goes on in the background."""
        self.end()
        removal = self._logged(self._remove_once(CLEANUP_SECONDS))
        await asyncio.shield(self._sessions.current().tasks.start(removal))

    async def _start(self, first_write: Coroutine[Any, Any, None]) -> None:
        """Writes the key and starts its renewals. Removes what a failed or cancelled write has left."""
        session = self._sessions.current()
        with session.tasks.block():
            try:
                await first_write
            except WrongPassword:
                raise
            except Exception, asyncio.CancelledError:
                await self.abandon()
                raise
        self._renewals = session.renewals.start(self._keep())

    async def _create(self, caller: Caller, send: Callable[[Caller], Coroutine[Any, Any, Any]]) -> Any:
        """Sends a request that outlasts a stop or a cancellation, so that the removal can tell when it has ended."""
        self._creation_stop = Stop()
        creation = self._sessions.current().renewals.start(send(replace(caller, stops=(self._creation_stop,))))
        # The removal ignores the error of a request that nobody waits for.
        creation.add_done_callback(lambda task: task.cancelled() or task.exception())
        self._creation, self._needs_removal = creation, True
        try:
            async with Deadline(None, caller.stops):
                await asyncio.wait([creation])
        except TimeoutError:
            raise stopped() from None
        finally:
            self._creation_stop.is_set = True
        return creation.result()

    async def _keep(self) -> None:
        pause = self._pause()
        while True:
            await asyncio.sleep(pause)
            try:
                await self._refresh(self._sessions.current().for_upkeep(self._ttl / 2))
                pause = self._pause()
            except RevgateError as error:
                log.warning("failed to renew %r: %s", self.key, error)
                pause = self._ttl / 10
                if isinstance(error, WrongPassword):
                    self._needs_removal = False
                    self.end()

    async def _remove_once(self, seconds: float) -> None:
        if self.is_inherited():
            return
        try:
            if self._needs_removal:
                await self._remove(self._sessions.current().for_upkeep(seconds))
            self._needs_removal = False
        finally:
            self._creation_stop.set()

    async def _logged(self, removal: Coroutine[Any, Any, None]) -> None:
        try:
            await removal
        except RevgateError as error:
            log.warning("failed to release %r, which ends with its TTL: %s", self.key, error)

    @abstractmethod
    def _pause(self) -> float:
        """Returns the seconds before each `_refresh`."""

    @abstractmethod
    async def _refresh(self, caller: Caller) -> None: ...

    @abstractmethod
    async def _remove(self, caller: Caller) -> None: ...
