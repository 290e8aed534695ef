"""The stream of a watch, which a task reads and resumes: the common part of mirrors and watches."""

import asyncio
import contextlib
import json
import os
import random
from abc import ABC, abstractmethod
from typing import Any, Self

from . import _wire as wire
from ._caller import Caller
from ._session import Sessions
from ._transport import Body, Limits
from ._waits import Stop, Stops, is_stopped, sleep
from ._wire import Query, Request
from .errors import Refused, RevgateError, is_temporary

# The server sends a bookmark at this interval. After a longer silence, the connection counts as lost.
_PROGRESS = "1s"
_SILENCE_SECONDS = 4
_PAUSE_SECONDS_MIN = 0.25
_PAUSE_SECONDS_MAX = 4

type Line = dict[str, Any]


class Feed[T](ABC):
    """The task does not refer to the program's iterator, and a cancelled `take` does not disturb the task."""

    def __init__(self, sessions: Sessions, query: Query, stop_event: asyncio.Event | None) -> None:
        self._sessions, self._query, self._stop_event = sessions, query, stop_event
        self._process, self._stop = os.getpid(), Stop()
        self._stops: Stops = (self._stop,)
        self._task: asyncio.Task[None] | None = None
        self._error: BaseException | None = None
        self._changed = asyncio.Event()
        self._pause = _PAUSE_SECONDS_MIN
        # The last complete revision. Only its time tells it from the same number in a restored store.
        self._revision: int | None = None
        self._time = ""

    def is_inherited(self) -> bool:
        return self._process != os.getpid()

    def is_stopped(self) -> bool:
        return is_stopped(self._stops) or bool(self._stop_event and self._stop_event.is_set())

    def stop(self) -> None:
        """Ends the feed. Any thread may call this function."""
        self._stop.is_set = True
        if self._task and not self.is_inherited():
            # A closed loop has no task.
            with contextlib.suppress(RuntimeError):
                self._task.get_loop().call_soon_threadsafe(self._stop.set)

    async def join(self) -> None:
        if self._task and not self._task.done():
            await asyncio.wait([self._task])

    async def start(self) -> None:
        """Waits until the feed has its place in the history, and raises the error that prevents that."""
        self._ensure_task()
        while not self._has_started() and await self._wait():
            pass

    async def take(self) -> list[T]:
        """Waits for the next items. Returns none at the end."""
        self._ensure_task()
        while not self.is_stopped():
            await self._catch_up()
            if items := self._collect():
                return items
            if not await self._wait():
                break
        return []

    def _ensure_task(self) -> None:
        if not self._task:
            session = self._sessions.current()
            caller = session.for_waiting(self._stop)
            self._stops, self._task = caller.stops, session.tasks.start(self._run(caller))
            self._task.add_done_callback(self._note_end)

    def _note_end(self, task: asyncio.Task[None]) -> None:
        self._error = None if task.cancelled() else task.exception()
        self._changed.set()

    async def _wait(self) -> bool:
        """Waits for the task to report something. Returns False if it has ended."""
        if self._task and self._task.done():
            # The callback of the task may still be due.
            await asyncio.sleep(0)
            if error := self._error:
                self._error = None
                raise error
            return False
        self._changed.clear()
        await self._changed.wait()
        return True

    async def _run(self, caller: Caller) -> None:
        endpoints, limits = caller.cluster.endpoints, Limits(caller.timeout, _SILENCE_SECONDS, caller.stops)
        endpoint = endpoints.current
        with self._stop.following(self._stop_event):
            while True:
                url = wire.url("/kv", **self._query, watch=True, progress=_PROGRESS, **self._position())
                try:
                    await caller.attempt(endpoint, Request("GET", url), limits, self._follow)
                    continue
                except RevgateError as error:
                    if is_stopped(caller.stops):
                        return
                    self._report(error)
                if not await sleep(self._pause * random.random(), caller.stops):
                    return
                endpoint, self._pause = endpoints.after(endpoint), min(2 * self._pause, _PAUSE_SECONDS_MAX)

    def _advance(self, last: Line) -> None:
        self._revision, self._time = last["revision"], last.get("time", "")
        if last["type"] == "progress":
            self._pause = _PAUSE_SECONDS_MIN

    def _may_recover(self, error: RevgateError) -> bool:
        # A token file may get a valid token later, and a proxy may get its route back.
        may_rotate = error.code == "unauthenticated" and bool(self._sessions.cluster.credentials.file)
        return is_temporary(error) or may_rotate or (self._has_started() and error.code == "unexpected")

    @abstractmethod
    def forked(self) -> Self:
        """Returns a feed that goes on in a forked child."""

    @abstractmethod
    def _has_started(self) -> bool: ...

    @abstractmethod
    def _position(self) -> Query:
        """Returns the parameters that resume the stream."""

    @abstractmethod
    async def _follow(self, body: Body) -> None:
        """Reads one connection. Returns to get a new one at once."""

    @abstractmethod
    def _report(self, error: RevgateError) -> None:
        """Notes a failed connection, or raises to end the feed."""

    @abstractmethod
    async def _catch_up(self) -> None:
        """Runs before the program takes items."""

    @abstractmethod
    def _collect(self) -> list[T]:
        """Removes the items that are ready."""


class Revisions:
    """Groups the lines of one connection into complete revisions."""

    def __init__(self, body: Body) -> None:
        self._body, self._unparsed, self._has_line = body, bytearray(), False
        self._incomplete: list[Line] = []

    async def read(self) -> int:
        """Waits for data, and returns its size."""
        if not (data := await self._body.read()):
            raise Refused("unavailable", "the server has ended the watch")
        self._unparsed += data
        self._has_line = self._has_line or b"\n" in data
        return len(data)

    def unparsed_bytes(self) -> int:
        return len(self._unparsed)

    def has_rest(self) -> bool:
        return bool(self._unparsed or self._incomplete)

    def parse(self) -> list[list[Line]]:
        """Returns the revisions and the bookmarks that have become complete. A reset is a group of its own."""
        if not self._has_line:
            return []
        text, _, self._unparsed = self._unparsed.rpartition(b"\n")
        self._has_line, complete = False, []
        # One call for all lines takes a fraction of the time of one for each.
        for line in json.loads(f"[{text.decode().replace('\n', ',')}]"):
            match line:
                case {"type": "reset"}:
                    complete.append([line])
                    self._incomplete = []
                case {"type": str(), "revision": int()}:
                    self._incomplete.append(line)
                    if not line.get("more"):
                        complete.append(self._incomplete)
                        self._incomplete = []
                case _:
                    raise ValueError("the stream is not from revgate")
        return complete
