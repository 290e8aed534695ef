"""A key that exists while its process runs."""

import asyncio
import contextlib
import secrets

from . import _keys as keys
from . import _wire as wire
from ._caller import Caller
from ._kept import CLEANUP_SECONDS, KeptKey
from ._session import Sessions
from ._waits import Retries
from ._wire import Request
from .errors import OutcomeUnknown, Refused, RevgateError, unless
from .records import Entry, Value


class KeptValue(KeptKey):
    """A held key. It has a lease of its own, whose end also stops delayed writes."""

    def __init__(self, sessions: Sessions, key: str, ttl: float) -> None:
        super().__init__(sessions, key, ttl)
        self._value, self._lease, self._mutex = b"", str(1 << 62 | secrets.randbits(62)), asyncio.Lock()
        # None while the outcome of the last write is unknown.
        self._revision: int | None = 0

    async def hold(self, value: Value) -> None:
        await self._start(self.set(value))

    async def set(self, value: Value) -> None:
        caller = self._sessions.current().caller
        # A child may have inherited the mutex from a task that it lacks.
        async with contextlib.nullcontext() if self.has_ended() else self._mutex:
            if self.has_ended():
                raise Refused("released", f"{self.key!r} is not held")
            previous, self._value = self._value, wire.as_bytes(value)
            try:
                await self._store(caller, overwrites=True)
            except Refused:
                self._value = previous
                raise

    def _pause(self) -> float:
        return self._ttl / 3

    async def _refresh(self, caller: Caller) -> None:
        if not self._revision or not await keys.renew(caller, self.key, self._revision):
            async with self._mutex:
                await self._store(caller, overwrites=False)

    async def _store(self, caller: Caller, overwrites: bool) -> None:
        retries, unknown = Retries(caller.timeout), None
        while True:
            try:
                entry = await keys.get(caller, self.key)
                if overwrites or not entry or self._is_own(entry):
                    await self._replace(caller, entry)
                return
            except RevgateError as error:
                unknown = error if isinstance(error, OutcomeUnknown) else unknown
                may_succeed = error is unknown or error.code in ("changed", "not_found")
                if not (may_succeed and await retries.pause(caller.stops)):
                    raise (unknown or error) from None

    async def _replace(self, caller: Caller, entry: Entry | None) -> None:
        """Writes on a condition, so that a delayed write cannot undo a later one."""
        revision = keys.revision_of(entry)
        if revision != self._revision or not entry:
            await self._create(caller, self._grant)
        known, self._revision = self._revision, None
        try:
            written = await keys.write(caller, "put", self.key, revision, value=self._value, lease=self._lease)
            self._revision = written.revision
        except Refused:
            self._revision = known
            raise

    def _is_own(self, entry: Entry) -> bool:
        return entry.lease == self._lease and self._revision in (None, entry.revision)

    async def _grant(self, caller: Caller) -> None:
        """Creates the lease, or renews it."""
        with unless("exists"):
            await caller.read(Request("POST", "/v3/lease/grant", wire.body(ID=self._lease, TTL=self._ttl)))
            return
        await caller.read(Request("POST", "/v3/lease/keepalive", wire.body(ID=self._lease)))

    async def _remove(self, caller: Caller) -> None:
        async with self._mutex:
            # The revocation must not overtake the grant.
            if self._creation and not self._creation.done():
                await asyncio.wait([self._creation], timeout=CLEANUP_SECONDS)
            entry = await keys.get(caller, self.key)
            # `update` and `add` of other clients keep the lease. A revocation would delete their value.
            if entry and entry.lease == self._lease and self._revision is not None:
                if not await keys.delete_version(caller, self.key, self._revision):
                    return
            with unless("not_found"):
                await caller.call(Request("POST", "/v3/lease/revoke", wire.body(ID=self._lease)))
