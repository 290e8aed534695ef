"""Tokens, and the logins that get them."""

import asyncio
import copy
import os
from collections.abc import Callable
from http import HTTPStatus
from pathlib import Path

from . import _wire as wire
from ._transport import Body, Limits, Transport
from ._waits import Deadline, is_stopped
from .errors import Refused, RevgateError, WrongPassword, is_temporary, stopped

# Returns a name and a password.
Login = Callable[[], tuple[str, str]]


class Credentials:
    def __init__(self, login: Login | None, token: str | None, file: Path | None = None) -> None:
        # The token is None before the first login, and empty while the server needs none.
        self.login, self.token, self.file = login, token, file
        self.can_change = bool(login or file)

    @staticmethod
    def given(
        user: str | None, password: str | None, token: str | None, file: str | os.PathLike[str] | None
    ) -> Credentials:
        if (user is None) != (password is None) or [user, token, file].count(None) < 2:
            raise ValueError("give a user with a password, or a token, or a token_file")
        login = None if user is None or password is None else lambda: (user, password)
        return Credentials(login, None if token is None else _checked(token), None if file is None else Path(file))


class Tokens:
    """Lets the calls of one event loop share a login."""

    def __init__(self, credentials: Credentials, transport: Transport) -> None:
        self._credentials, self._transport = credentials, transport
        self._mutex = asyncio.Lock()
        self._refusal: WrongPassword | None = None

    async def get(self, endpoint: str, limits: Limits, refused: str | None) -> str:
        """Returns a token, or an empty text if none is needed. Logs in if the current token is the `refused` one."""
        credentials = self._credentials
        if credentials.file:
            try:
                return _checked(credentials.file.read_text(errors="replace"))
            except (OSError, ValueError) as error:
                raise Refused("unauthenticated", f"failed to read the token file: {error}") from None
        if credentials.login and credentials.token in (None, refused):
            earlier = self._refusal
            await self._wait_for_other_login(limits)
            try:
                if self._refusal and self._refusal is not earlier:
                    raise copy.copy(self._refusal)
                if credentials.token in (None, refused):
                    credentials.token = await self._log_in(endpoint, limits, *credentials.login())
            finally:
                self._mutex.release()
        return credentials.token or ""

    async def _wait_for_other_login(self, limits: Limits) -> None:
        try:
            async with Deadline(limits.setup, limits.stops):
                await self._mutex.acquire()
        except TimeoutError:
            if is_stopped(limits.stops):
                raise stopped() from None
            raise Refused("unreachable", "the login of another call has not ended") from None

    async def _log_in(self, endpoint: str, limits: Limits, name: str, password: str) -> str:
        async def read_token(body: Body) -> str:
            return _checked((await body.read_reply()).get("token", ""))

        request = wire.Request("POST", "/v3/auth/authenticate", wire.body(name=name, password=password))
        try:
            return await self._transport.send(endpoint, request, limits._replace(silence=limits.setup), read_token)
        except RevgateError as error:
            if "authentication is not enabled" in error.detail:
                return ""
            if error.code in ("bad_request", "unauthenticated"):
                self._refusal = WrongPassword("unauthenticated", error.detail, HTTPStatus.UNAUTHORIZED.value)
                raise copy.copy(self._refusal) from None
            if error.code == "stopped":
                raise stopped() from None
            # The request that needs the token was not sent.
            code = "unreachable" if is_temporary(error) else error.code
            raise Refused(code, f"failed to log in: {error.detail}", error.status) from None


def _checked(text: str) -> str:
    token = text.strip()
    if not (token and token.isascii() and token.isprintable()):
        raise ValueError("a token is one line of ASCII text")
    return token
