"""The wait for a lock, its renewals, and the writes that it fences."""

import asyncio
import math
import secrets
import time
import weakref
from functools import partial
from typing import Any

from . import _keys as keys
from . import _wire as wire
from ._caller import Caller
from ._kept import KeptKey
from ._session import Sessions
from ._transport import Body, Limits
from ._waits import Retries, Stop, is_stopped
from ._wire import Request
from .errors import OutcomeUnknown, Refused, RevgateError, WrongPassword, log, stopped, unless
from .records import Committed, Steps, Value

# A proxy counts a member as failed if a response takes a minute.
_POLL_SECONDS_MAX = 45
# The longest TTL that the server gives a place in the queue of a lock.
_QUEUE_SECONDS_MAX = 10
# Fractions of the TTL, from the sending of the last renewal. The last one allows for the clock of the server.
_RENEW_AFTER, _USABLE_UNTIL, _LOST_AFTER = 0.25, 0.5, 0.9


class KeptLock(KeptKey):
    """A lock. It does not keep its handle alive, so it notices when the program cannot release it any more."""

    def __init__(self, sessions: Sessions, name: str, holder: Value, ttl: float) -> None:
        super().__init__(sessions, name, ttl)
        self.revision, self._renewed = 0, math.inf
        self.handle: weakref.ref[Any] | None = None
        self._name, self._holder, self._claim = name, wire.as_bytes(holder), secrets.token_hex(16)
        self._guard: asyncio.TimerHandle | None = None

    def has_ended(self) -> bool:
        # The timer is late if the event loop was blocked, or the process was paused.
        return super().has_ended() or self._seconds_until(_LOST_AFTER) <= 0

    def end(self) -> None:
        if self._guard:
            self._guard.cancel()
        super().end()

    async def acquire(self, wait: float, stop_event: asyncio.Event | None) -> None:
        if not wait >= 0:
            raise ValueError("wait must not be negative")
        with (stop := Stop()).following(stop_event):
            await self._start(self._acquire(self._sessions.current().for_waiting(stop), time.monotonic() + wait))

    async def transaction(self, steps: Steps, conditions: Steps, idempotency_key: str | None) -> Committed:
        if self.is_inherited():
            raise Refused("changed", f"the lock {self.key!r} belongs to the parent of this process")
        try:
            fenced = [{"key": self.key, "revision": self.revision}, *conditions]
            return await keys.transaction(self._sessions.current().caller, steps, fenced, idempotency_key)
        except Refused as error:
            if any(entry.get("key") == self.key for entry in error.problem.get("failed", [])):
                self.end()
            raise

    async def _acquire(self, caller: Caller, end: float) -> None:
        # A member that hangs looks like a long queue. So the client asks again before its place can expire.
        interval = max(min(self._ttl, _QUEUE_SECONDS_MAX) / 3, 1)
        is_queued = False
        while not is_stopped(caller.stops):
            try:
                if is_queued:
                    # A read moves on to a member that responds.
                    await keys.get(caller, f"{self._name}/")
                sent = time.monotonic()
                wait = min(max(end - sent, 0), _POLL_SECONDS_MAX)
                granted = await self._create(caller, partial(self._ask, wait=wait, seconds=interval))
                is_queued = True
                # A late response leaves too little of the TTL. Another request with the claim renews the lock.
                if time.monotonic() < sent + _USABLE_UNTIL * granted["ttl"]:
                    self.key, self.revision, self._ttl = granted["key"], granted["revision"], granted["ttl"]
                    self._note_renewal(sent)
                    return
            except OutcomeUnknown as error:
                if error.code != "silent" or time.monotonic() > end + caller.timeout:
                    raise
                is_queued = True
            except Refused as error:
                if error.code == "stopped":
                    raise
                # The wait of one request ends before that of the call if this process was paused.
                if error.code == "locked" and time.monotonic() < end:
                    continue
                if error.code == "locked" or not is_queued or isinstance(error, WrongPassword):
                    self._needs_removal = False
                    raise
                raise OutcomeUnknown(*error.args) from None
        raise stopped()

    async def _ask(self, caller: Caller, wait: float, seconds: float | None = None) -> Any:
        """Sends the claim. The server continues an earlier request, or leaves the queue when `wait` is over."""
        url = wire.url("/lock", name=self._name, claim=self._claim, ttl=self._ttl, wait=f"{wait:.3f}")
        return await caller.call(Request("PUT", url, self._holder, wait_seconds=seconds))

    def _seconds_until(self, fraction: float) -> float:
        return self._renewed + fraction * self._ttl - time.monotonic()

    def _note_renewal(self, sent: float) -> None:
        if self._guard:
            self._guard.cancel()
        self._renewed = sent
        self._guard = asyncio.get_running_loop().call_later(self._seconds_until(_LOST_AFTER), self.end)

    def _pause(self) -> float:
        # Most locks are released within the first pause, and need no further request.
        return 0.1

    async def _refresh(self, caller: Caller) -> None:
        poll_end = time.monotonic() + (seconds := min(self._seconds_until(_RENEW_AFTER), _POLL_SECONDS_MAX))
        if await self._has_changed(caller, seconds):
            return self.end()
        await asyncio.sleep(poll_end - time.monotonic())
        if self.handle and self.handle() is None:
            log.warning("the lock %r ends with its TTL, because the program has dropped it", self.key)
            self.end()
        elif self._seconds_until(_RENEW_AFTER) <= 0:
            sent = time.monotonic()
            # A program that has seen the lock as lost must not see it return.
            if await keys.renew(caller, self.key, self.revision) and not self.has_ended():
                self._note_renewal(sent)
            else:
                self.end()

    async def _has_changed(self, caller: Caller, seconds: float) -> bool:
        """Waits for a change of the key. Status 304 and failed requests leave the decision to the next renewal."""
        if seconds <= 0:
            return False
        url = wire.url("/kv", key=self.key, meta=True, wait=f"{seconds:.3f}")
        request = Request("GET", url, None, {"If-None-Match": str(self.revision)})
        limits = Limits(seconds, seconds + min(self._ttl / 20, 5), ())
        try:
            await caller.attempt(caller.cluster.endpoints.current, request, limits, Body.read_reply)
        except WrongPassword:
            raise
        except RevgateError as error:
            return error.code == "not_found"
        return True

    async def _remove(self, caller: Caller) -> None:
        if self.revision:
            await keys.delete_version(caller, self.key, self.revision)
            return
        retries = Retries(caller.timeout)
        while True:
            # A request that is still on its way can take the lock, or join the queue, after this round.
            is_last = not self._creation or self._creation.done()
            with unless("locked"):
                granted = await self._ask(caller, wait=0)
                await keys.delete_version(caller, granted["key"], granted["revision"])
            if is_last or not await retries.pause(()):
                return
