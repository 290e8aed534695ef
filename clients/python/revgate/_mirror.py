"""A feed of the newest complete state of a folder."""

import asyncio
import time
from typing import Self

from . import _wire as wire
from ._feed import Feed, Line, Revisions
from ._session import Sessions
from ._transport import Body
from ._wire import Query
from .errors import Refused, RevgateError
from .records import State

# A read of this size may have found the buffers of the connection full, with more waiting on the server.
_BACKLOG_BYTES = 32 << 10
# After this time with a backlog, the mirror connects again. The first bookmark then proves that it has caught up.
_BACKLOG_SECONDS_MAX = 0.2
# If that takes longer, the program gets a stale state.
_CATCH_UP_SECONDS_MAX = 1
# Lines wait unparsed up to this size while the program has not taken the last state.
_UNPARSED_BYTES_MAX = 1 << 20
# An event loop that has run within this time has left no news in the connection.
_FRESH_SECONDS = 0.005
# Data in a socket needs two rounds of the event loop to reach the task, which then runs after the program's task.
_ROUNDS = 3


class MirrorFeed(Feed[State]):
    def __init__(self, sessions: Sessions, query: Query, stop_event: asyncio.Event | None, never_fails: bool) -> None:
        super().__init__(sessions, query, stop_event)
        self._never_fails = never_fails
        # The program's view, which changes only in `take`.
        self._keys: dict[str, bytes] = {}
        self._revisions: dict[str, int] = {}
        # The last change of each key since that view. After a reset, the changes replace all keys.
        self._changes: dict[str, Line] = {}
        self._is_reset = False
        self._stream: tuple[Body, Revisions] | None = None
        self._is_current = self._has_news = False
        # True if a large read has ended within a revision, which will soon replace the state.
        self._expects_more = False
        self._stale: str | None = None
        self._last_read = self._drained = 0.0
        self._behind_since: float | None = None

    def forked(self) -> Self:
        feed = type(self)(self._sessions, self._query, self._stop_event, self._never_fails)
        feed._keys, feed._revisions = self._keys, self._revisions
        return feed

    def _has_started(self) -> bool:
        return self._revision is not None

    def _position(self) -> Query:
        # Without a time, the revision may be one of another history, so all keys are read.
        return {"initial": True, "since": self._revision if self._time else None, "since_time": self._time}

    async def _follow(self, body: Body) -> None:
        revisions = Revisions(body)
        self._stream = body, revisions
        try:
            while True:
                size = await revisions.read()
                self._last_read = now = time.monotonic()
                if size < _BACKLOG_BYTES:
                    self._after_small_read(revisions)
                elif self._has_backlog(revisions) and now > self._drained + _BACKLOG_SECONDS_MAX:
                    self._has_news, self._behind_since = False, now
                    return
                if self._behind_since and now > self._behind_since + _CATCH_UP_SECONDS_MAX:
                    self._publish("the mirror is catching up with the changes")
        finally:
            self._digest()
            self._stream, self._is_current, self._expects_more = None, False, False

    def _after_small_read(self, revisions: Revisions) -> None:
        self._drained, self._expects_more = self._last_read, False
        if self._has_news and revisions.unparsed_bytes() < _UNPARSED_BYTES_MAX:
            self._changed.set()
        else:
            self._digest()

    def _has_backlog(self, revisions: Revisions) -> bool:
        """Applies a large read. One large revision is no backlog."""
        count = self._digest() + revisions.has_rest()
        self._expects_more = self._is_current and revisions.has_rest()
        if count <= 1 and not self._expects_more:
            self._drained = self._last_read
        return count > 1

    def _digest(self) -> int:
        """Applies the revisions that have arrived. Returns the number of those that were news."""
        if not self._stream:
            return 0
        body, revisions = self._stream
        try:
            return sum(map(self._apply, revisions.parse()))
        except ValueError as error:
            # The program's task may be the caller, and the reading task must learn of the error.
            self._stream, self._has_news = None, False
            body.fail(error)
            return 0

    def _apply(self, lines: list[Line]) -> bool:
        last = lines[-1]
        if last["type"] == "reset":
            self._is_current = False
            self._publish("changes are missing: reading the folder again")
            return False
        if last["type"] == "synced":
            self._changes, self._is_reset = {}, True
        for line in lines:
            if line["type"] == "put":
                self._changes[wire.key_of(line)] = line
            elif line["type"] == "delete":
                self._note_delete(wire.key_of(line), line)
        self._advance(last)
        is_bookmark = last["type"] == "progress"
        if is_bookmark and not self._is_current:
            self._is_current, self._drained = True, time.monotonic()
            self._publish(None)
        elif self._is_current and not is_bookmark:
            self._publish(None)
            return True
        return False

    def _note_delete(self, key: str, line: Line) -> None:
        # Keys that come and go between two states must leave nothing behind.
        if key in self._keys:
            self._changes[key] = line
        else:
            self._changes.pop(key, None)

    def _publish(self, stale: str | None) -> None:
        self._stale, self._has_news, self._behind_since = stale, True, None
        self._changed.set()

    def _report(self, error: RevgateError) -> None:
        if not (self._never_fails or self._may_recover(error)):
            self._has_news = False
            raise error if isinstance(error, Refused) else Refused(*error.args)
        self._publish(str(error))

    async def _catch_up(self) -> None:
        # The program may have blocked the event loop since the last read. Old data may then wait before the news.
        if time.monotonic() > self._last_read + _FRESH_SECONDS:
            for _ in range(_ROUNDS):
                await asyncio.sleep(0)

    def _collect(self) -> list[State]:
        self._digest()
        if not self._has_news or self._expects_more:
            return []
        if self._is_reset:
            self._keys.clear()
            self._revisions.clear()
        for key, change in self._changes.items():
            if change["type"] == "put":
                self._keys[key], self._revisions[key] = wire.value_of(change), change["revision"]
            elif key in self._keys:
                del self._keys[key], self._revisions[key]
        self._changes, self._is_reset, self._has_news = {}, False, False
        return [State(self._keys, self._revision or 0, self._stale, self._revisions)]
