"""Mirrors a folder of revgate, with the standard library of Python 3.10. The contract is in docs/watches.md.

python3 mirror.py settings/
"""

import base64
import contextlib
import itertools
import json
import os
import random
import sys
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from http import HTTPStatus
from http.client import HTTPException, HTTPResponse
from typing import Any
from urllib.error import HTTPError
from urllib.parse import quote, urlencode
from urllib.request import Request, urlopen

# The server confirms the state at this interval. After a longer silence, the connection counts as lost.
PROGRESS = "1s"
SILENCE_SECONDS = 4
PAUSE_SECONDS_MIN = 0.25
PAUSE_SECONDS_MAX = 4


@dataclass(frozen=True)
class State:
    # The folder at `revision`. The mapping changes when you take the next state.
    keys: Mapping[str, bytes]
    # 0 until the folder was read.
    revision: int
    # Why the store may have moved on, or None if the state is current.
    stale: str | None


class Mirror:
    """Yields a state after each change, and whenever the state becomes stale or current. Retries after every error.

    `endpoints` is the URL of a proxy, or those of the members. `login` returns a name and a password when needed.
    """

    def __init__(
        self, endpoints: str | Sequence[str], folder: str, login: Callable[[], tuple[str, str]] | None = None
    ) -> None:
        self._urls = [endpoints] if isinstance(endpoints, str) else endpoints
        self._folder, self._login = folder, login
        self._headers: dict[str, str] = {}
        self._keys: dict[str, bytes] = {}
        self._revision, self._time, self._pause = 0, "", PAUSE_SECONDS_MIN

    def __iter__(self) -> Iterator[State]:
        for url in itertools.cycle(self._urls):
            try:
                with self._connect(url.rstrip("/")) as response:
                    yield from self._follow(response)
                reason = "the server has ended the watch"
            except (OSError, HTTPException, ValueError) as error:
                reason = describe(error)
            yield State(self._keys, self._revision, reason)
            time.sleep(self._pause * random.random())
            self._pause = min(2 * self._pause, PAUSE_SECONDS_MAX)

    def _connect(self, url: str) -> HTTPResponse:
        query = {"prefix": self._folder, "watch": "", "initial": "", "progress": PROGRESS, "since_time": self._time}
        # Only the time tells a revision from the same number in a restored store. Without one, all keys are read again.
        if self._time:
            query["since"] = str(self._revision)
        watch = f"{url}/kv?{urlencode(query, quote_via=quote)}"
        try:
            return send(Request(watch, headers=self._headers))
        except HTTPError as error:
            if error.code != HTTPStatus.UNAUTHORIZED or not self._login:
                raise
        name, password = self._login()
        body = json.dumps({"name": name, "password": password}).encode()
        with send(Request(f"{url}/v3/auth/authenticate", body)) as response:
            self._headers = {"Authorization": json.load(response)["token"]}
        return send(Request(watch, headers=self._headers))

    def _follow(self, response: HTTPResponse) -> Iterator[State]:
        pending: list[Any] = []
        is_current = False
        for line in map(json.loads, response):
            if line["type"] == "reset":
                pending, is_current = [], False
                yield State(self._keys, self._revision, "changes are missing: reading the folder again")
            pending.append(line)
            if line.get("more"):
                continue
            if line["type"] == "synced":
                self._keys.clear()
            for change in pending:
                self._apply(change)
            pending, self._revision, self._time = [], line["revision"], line.get("time", "")
            is_news = is_current
            if line["type"] == "progress":
                is_news, is_current, self._pause = not is_current, True, PAUSE_SECONDS_MIN
            if is_news:
                yield State(self._keys, self._revision, None)

    def _apply(self, change: Mapping[str, Any]) -> None:
        def data(field: str) -> bytes:
            return change[field].encode() if field in change else base64.b64decode(change.get(f"{field}64", ""))

        key = data("key").decode(errors="surrogateescape")
        if change["type"] == "put":
            self._keys[key] = data("value")
        elif change["type"] == "delete":
            self._keys.pop(key, None)


def send(request: Request) -> HTTPResponse:
    response: HTTPResponse = urlopen(request, timeout=SILENCE_SECONDS)
    return response


def describe(error: Exception) -> str:
    if isinstance(error, HTTPError):
        with contextlib.suppress(OSError, HTTPException):
            return f"status {error.code}: {error.read(1000).decode(errors='replace').strip()}"
    return repr(error)


if __name__ == "__main__":
    with contextlib.suppress(KeyboardInterrupt):
        servers = os.environ.get("REVGATE_ENDPOINT", "http://localhost:2379").split(",")
        for state in Mirror(servers, sys.argv[1] if len(sys.argv) > 1 else ""):
            print(state, flush=True)
