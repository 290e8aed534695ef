"""One attempt of a request, through aiohttp. Follows no redirect, and uses no proxy."""

import asyncio
import io
import re
import ssl
import time
from collections.abc import AsyncGenerator, Awaitable, Callable
from http import HTTPStatus
from typing import Any, NamedTuple

import aiohttp
from yarl import URL

from . import _wire as wire
from ._tasks import Tasks
from ._waits import Deadline, Stops, is_stopped
from .errors import OutcomeUnknown, Refused, RevgateError, stopped

# A connection that was idle for longer may be broken without a sign, which would cost a call one attempt.
IDLE_SECONDS_MAX = 2
# aiohttp writes a larger body in pieces only if it is a file.
_BODY_BYTES_MAX = 1 << 20


class Limits(NamedTuple):
    # The time to log in or to connect.
    setup: float
    # The time until the response begins, and the longest silence in it.
    silence: float
    stops: Stops


class Body:
    """The body of a response. Arriving data postpones the deadline."""

    def __init__(self, response: aiohttp.ClientResponse, deadline: Deadline, silence: float) -> None:
        self._content, self._deadline, self._silence = response.content, deadline, silence
        self._postponed = 0.0

    async def read(self) -> bytes:
        """Returns the bytes that have arrived, or none at the end."""
        # A new timer for each small piece would cost more than the piece.
        if not self._content.is_eof() and (now := time.monotonic()) > self._postponed + self._silence / 16:
            self._postponed = now
            self._deadline.reset(self._silence)
        return await self._content.readany()

    async def read_all(self) -> bytes:
        pieces = []
        while not self._content.at_eof():
            pieces.append(await self.read())
        return b"".join(pieces)

    async def read_reply(self) -> Any:
        return wire.reply(await self.read_all())

    def suspend(self) -> None:
        """Lifts the deadline until the next read."""
        self._postponed = 0.0
        self._deadline.reset(None)

    def fail(self, error: Exception) -> None:
        """Makes the current or the next read raise the error."""
        self._content.set_exception(error)


type Reader[T] = Callable[[Body], Awaitable[T]]


class Transport:
    """The connections of one event loop."""

    def __init__(self, tls: ssl.SSLContext | None) -> None:
        self._tls, self._closings = tls, Tasks()
        self._pool: _Pool | None = None

    async def close(self) -> None:
        """Closes the idle connections. Requests in flight go on."""
        if self._pool:
            self._pool.retire()
        await self._closings.join()

    async def send[T](self, endpoint: str, request: wire.Request, limits: Limits, read: Reader[T]) -> T:
        """Passes a successful response to `read`."""
        if is_stopped(limits.stops):
            raise stopped()
        if not self._pool or self._pool.is_retired:
            self._pool = _Pool(self._tls, self._closings)
            await self._pool.open()
        with (pool := self._pool) as session:
            try:
                return await _exchange(session, endpoint, request, limits, read)
            except (aiohttp.ClientError, OSError, ValueError) as error:
                if is_stopped(limits.stops):
                    raise stopped(OutcomeUnknown) from None
                failure = _failure(endpoint, error)
                # The idle connections have probably shared the fate of this one.
                if isinstance(failure, OutcomeUnknown) and not request.wait_seconds:
                    pool.retire()
                raise failure from None


async def _exchange[T](
    session: aiohttp.ClientSession, endpoint: str, request: wire.Request, limits: Limits, read: Reader[T]
) -> T:
    # A connection must fail before the deadline, because only its own error proves that nothing was sent.
    timeout = aiohttp.ClientTimeout(connect=min(limits.setup, 0.9 * limits.silence), ceil_threshold=float("inf"))
    data = io.BytesIO(request.body) if request.body and len(request.body) > _BODY_BYTES_MAX else request.body
    url = URL(endpoint + request.url, encoded=True)
    async with Deadline(limits.silence, limits.stops) as deadline:
        response = await session.request(
            request.method, url, data=data, headers=request.headers, timeout=timeout, allow_redirects=False
        )
        try:
            body = Body(response, deadline, limits.silence)
            if response.status >= HTTPStatus.MULTIPLE_CHOICES:
                raise wire.error(response.status, await body.read_all(), request)
            return await read(body)
        finally:
            response.release()


class _Pool:
    """A session of aiohttp that closes itself, so that a program need not close its client."""

    def __init__(self, tls: ssl.SSLContext | None, closings: Tasks) -> None:
        connector = aiohttp.TCPConnector(
            ssl=tls or True, limit=0, keepalive_timeout=IDLE_SECONDS_MAX, resolver=aiohttp.ThreadedResolver()
        )
        self._session = aiohttp.ClientSession(
            connector=connector,
            cookie_jar=aiohttp.DummyCookieJar(),
            auto_decompress=False,
            skip_auto_headers=["Accept", "Accept-Encoding", "Content-Type", "User-Agent"],
        )
        self._closings, self._life = closings, self._live()
        self._requests, self._is_used, self.is_retired = 0, True, False

    async def open(self) -> None:
        await anext(self._life)
        self._retire_if_idle()

    def retire(self) -> None:
        """Closes the session after its last request."""
        was_retired, self.is_retired = self.is_retired, True
        if not was_retired and not self._requests:
            self._closings.start(self._session.close())

    def __enter__(self) -> aiohttp.ClientSession:
        self._requests, self._is_used = self._requests + 1, True
        return self._session

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        self._requests -= 1
        # `GeneratorExit` means that the loop is gone.
        if self.is_retired and not self._requests and kind is not GeneratorExit:
            self._closings.start(self._session.close())

    async def _live(self) -> AsyncGenerator[None]:
        """`asyncio.run` ends generators after all tasks, so a cancelled task can still release its lock."""
        try:
            yield
        finally:
            self.is_retired = True
            if not self._requests:
                await self._session.close()

    def _retire_if_idle(self) -> None:
        if not (self._requests or self._is_used):
            self.retire()
        # The timer keeps an open session from the garbage collector.
        if not self._session.closed:
            self._is_used = False
            asyncio.get_running_loop().call_later(IDLE_SECONDS_MAX, self._retire_if_idle)


def _failure(endpoint: str, error: Exception) -> RevgateError:
    address = URL(endpoint, encoded=True).raw_authority
    cause = error.__cause__ or error
    # In TLS 1.3, the refusal of a client's certificate arrives in place of the first response.
    if _is_certificate_refused(cause):
        return Refused("unreachable", f"failed to connect to {address}: it refuses the certificate of this client")
    if isinstance(error, aiohttp.ConnectionTimeoutError):
        return Refused("unreachable", f"failed to connect to {address}: timed out")
    if isinstance(error, aiohttp.ClientConnectorError):
        return Refused("unreachable", f"failed to connect to {address}: {str(cause) or type(cause).__name__}")
    code = "silent" if isinstance(error, TimeoutError) else "broken"
    return OutcomeUnknown(code, f"no valid response from {address}: {type(error).__name__}")


def _is_certificate_refused(error: BaseException) -> bool:
    reason = getattr(error, "reason", "") if isinstance(error, ssl.SSLError) else ""
    return bool(re.search("ALERT_.*(CERTIFICATE|UNKNOWN_CA|ACCESS_DENIED|DECRYPT_ERROR)", reason or ""))
