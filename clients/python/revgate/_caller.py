"""Repeats requests across endpoints and logins, so that a write takes effect at most once."""

import math
import time
from dataclasses import dataclass
from typing import Any, Literal

from ._credentials import Credentials, Tokens
from ._endpoints import Endpoints
from ._idempotency import IdempotencyKey, is_generated
from ._queues import RequestQueue
from ._transport import Body, Limits, Reader, Transport
from ._waits import Retries, Stops, is_stopped
from ._wire import Request
from .errors import OutcomeUnknown, Refused, RevgateError, is_recorded, is_temporary, may_pass, stopped

# After a cluster has refused idempotency keys, writes omit them for this time. An upgrade or a takeover can end that.
_KEYLESS_SECONDS = 5

# An idempotent request and a write with a key are repeated after each failure that may pass. A batch is repeated until
# a response arrives, and a write without a key until its outcome is unknown.
type Kind = Literal["idempotent", "batch", "keyed", "keyless"]


@dataclass
class Cluster:
    """The knowledge of a client that outlasts an event loop and a fork."""

    endpoints: Endpoints
    credentials: Credentials
    timeout: float
    keyless_until: float = -math.inf


@dataclass(frozen=True)
class Caller:
    cluster: Cluster
    transport: Transport
    tokens: Tokens
    timeout: float
    # None for calls that wait for a lock or a change. They would keep other calls from their writes.
    queue: RequestQueue | None
    stops: Stops

    async def read(self, request: Request, kind: Kind = "idempotent") -> Any:
        """Sends a request that changes no key."""
        try:
            return await self._in_queue(request, kind)
        except OutcomeUnknown as error:
            raise Refused(*error.args) from None

    async def call(self, request: Request) -> Any:
        """Sends an idempotent request, whose refusal is the whole truth even after an attempt without a response."""
        return await self._in_queue(request, "idempotent")

    async def commit(self, request: Request, given_key: str | None) -> Any:
        """Sends a write so that it takes effect at most once."""
        try:
            return await self._in_queue(request, "keyed", given_key)
        except Refused as error:
            if not is_generated(given_key) or is_recorded(error) or error.code == "idempotency_mismatch":
                raise
            # The outcome of the earlier call with this key is still unknown.
            unknown = OutcomeUnknown(*error.args)
            unknown.idempotency_key = given_key
            raise unknown from None

    async def attempt[T](self, endpoint: str, request: Request, limits: Limits, read: Reader[T]) -> T:
        """Sends a request to one endpoint, and again if that refuses a token that can be replaced."""
        token = await self.tokens.get(endpoint, limits, refused=None)
        try:
            return await self.transport.send(endpoint, _with_token(request, token), limits, read)
        except Refused as error:
            if error.code != "unauthenticated" or not self.cluster.credentials.can_change:
                raise
        token = await self.tokens.get(endpoint, limits, refused=token)
        return await self.transport.send(endpoint, _with_token(request, token), limits, read)

    async def _in_queue(self, request: Request, kind: Kind, given_key: str | None = None) -> Any:
        if self.queue:
            await self.queue.enter(self.timeout)
        failure = None
        try:
            if kind == "keyed":
                return await self._write(request, given_key)
            return await self._repeat(request, Retries(self.timeout), kind)
        except BaseException as error:
            failure = error
            raise
        finally:
            if self.queue:
                self.queue.leave(failure)
            # The traceback of the error refers to this frame.
            del failure

    async def _write(self, request: Request, given_key: str | None) -> Any:
        retries = Retries(self.timeout)
        if given_key is not None or time.monotonic() >= self.cluster.keyless_until:
            key = IdempotencyKey(given_key, self.timeout)
            try:
                return await self._repeat(key.attach(request), retries, "keyed", key)
            except OutcomeUnknown as error:
                error.idempotency_key = key.text
                raise
            except Refused as error:
                if given_key is not None or error.code != "idempotency_unsupported":
                    raise
                self.cluster.keyless_until = time.monotonic() + _KEYLESS_SECONDS
        return await self._repeat(request, retries, "keyless")

    async def _repeat(self, request: Request, retries: Retries, kind: Kind, key: IdempotencyKey | None = None) -> Any:
        endpoints = self.cluster.endpoints
        unknown, reason, share, silent = None, None, self.timeout / 3, set()
        while True:
            endpoint, began = endpoints.current, time.monotonic()
            left = min(retries.seconds_left(), key.seconds_left() if key else math.inf)
            if left <= 0:
                detail = "the idempotency key is too old for a safe repetition"
                raise (OutcomeUnknown if unknown else Refused)("expired", detail)
            # A member that hangs must leave time for the others, unless no other attempt may follow.
            silence = request.wait_seconds or (left if kind == "keyless" else min(left, share))
            try:
                limits = Limits(min(left, share), silence, self.stops)
                return await self.attempt(endpoint, request, limits, Body.read_reply)
            except RevgateError as error:
                if isinstance(error, OutcomeUnknown):
                    unknown = unknown or error
                if error.code == "stopped":
                    raise stopped(OutcomeUnknown if unknown else Refused) from None
                if _is_conclusive(error, request, kind):
                    raise
                if not (is_temporary(error) or (unknown and may_pass(error))):
                    raise (unknown or error) from None
                endpoints.leave(endpoint)
                waited = time.monotonic() - began
                # A timeout must not hide the error of an earlier attempt, such as an unknown certificate.
                reason = error if reason is None or waited < 0.9 * limits.setup else reason
                if waited >= 0.9 * share:
                    silent.add(endpoint)
                    # All members may be slow, as for a login. But a leader that hangs also stalls a write on the
                    # other members, and a longer attempt on that leader would use up the timeout.
                    is_stalled = kind == "keyed" and error.code == "silent"
                    if not is_stalled or len(silent) == len(endpoints.urls):
                        share *= 2
                # After a stop, the next attempt ends before it sends anything.
                if (unknown and kind == "keyless") or not (await retries.pause(self.stops) or is_stopped(self.stops)):
                    raise (unknown or reason) from None


def _is_conclusive(error: RevgateError, request: Request, kind: Kind) -> bool:
    """Returns True if the error ends a call, whatever has become of its earlier attempts."""
    if is_recorded(error) or (error.code == "silent" and request.wait_seconds):
        return True
    if kind == "batch" and error.status:
        return True
    return kind in ("idempotent", "batch") and not is_temporary(error)


def _with_token(request: Request, token: str) -> Request:
    return request._replace(headers={**request.headers, "Authorization": f"Bearer {token}"}) if token else request
