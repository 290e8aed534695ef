"""A feed of every event, once and in order."""

import asyncio
import time
from typing import Self

from . import _wire as wire
from ._feed import Feed, Revisions
from ._session import Sessions
from ._transport import Body
from ._wire import Query
from .errors import Refused, RevgateError, log
from .records import Event

# While the program has not taken this much, further events wait on the server.
_BUFFER_BYTES_MAX = 1 << 20


class WatchFeed(Feed[Event]):
    def __init__(self, sessions: Sessions, query: Query, stop_event: asyncio.Event | None, since: int | None) -> None:
        super().__init__(sessions, query, stop_event)
        self._revision, self._is_confirmed = since, False
        self._events: list[Event] = []
        self._bytes, self._has_capacity = 0, asyncio.Event()
        # The revision before the buffered events.
        self._taken = since
        self._first_attempt: float | None = None

    def forked(self) -> Self:
        return type(self)(self._sessions, self._query, self._stop_event, self._taken)

    def _has_started(self) -> bool:
        return self._is_confirmed

    def _position(self) -> Query:
        self._first_attempt = self._first_attempt or time.monotonic()
        return {"since": self._revision, "since_time": self._time}

    async def _follow(self, body: Body) -> None:
        revisions = Revisions(body)
        while True:
            size = await revisions.read()
            for lines in revisions.parse():
                last = lines[-1]
                if last["type"] == "reset":
                    raise self._gap()
                self._events += [wire.event(line) for line in lines if line["type"] in ("put", "delete")]
                if self._taken is None:
                    self._taken = last["revision"] - bool(self._events)
                self._advance(last)
                self._is_confirmed = True
                self._changed.set()
            if not self._events:
                self._taken = self._revision
                continue
            self._bytes += size
            if self._bytes > _BUFFER_BYTES_MAX:
                body.suspend()
                self._has_capacity.clear()
                await self._has_capacity.wait()

    def _gap(self) -> Refused:
        detail = f"the changes after revision {self._revision} were compacted, or the store was restored"
        return Refused("compacted", f"{detail}: list the keys, and watch from the revision of that list", 410)

    def _report(self, error: RevgateError) -> None:
        if error.code in ("compacted", "other_history"):
            raise Refused("compacted", self._gap().detail, error.status, error.problem)
        is_late = time.monotonic() > (self._first_attempt or 0) + self._sessions.cluster.timeout
        if not self._may_recover(error) or (is_late and not self._is_confirmed):
            raise error if isinstance(error, Refused) else Refused(*error.args)
        if self._is_confirmed:
            log.warning("a watch connects again: %s", error)

    async def _catch_up(self) -> None:
        pass

    def _collect(self) -> list[Event]:
        events, self._events, self._bytes, self._taken = self._events, [], 0, self._revision
        self._has_capacity.set()
        return events
