"""The keys that let a write take effect once, however often it is sent."""

import json
import math
import re
import secrets
import time

from ._wire import Request

# The server keeps the result of a write for at most this time, and a generated key asks for the timeout plus the extra.
_RECORD_SECONDS_MAX = 600
_RECORD_EXTRA_SECONDS = 60
# The last attempt must reach the server while the record exists.
_RECORD_MARGIN_SECONDS = 15
_GENERATED = re.compile(r"revgate-[0-9a-f]{32}-([0-9]{2,3})s-([0-9]{1,12})")


class IdempotencyKey:
    """The key of one write. A generated key contains its life and its start, so any process can resume the write."""

    def __init__(self, text: str | None, timeout: float) -> None:
        start = now = time.time()
        self._life = _RECORD_SECONDS_MAX
        if text is None:
            self._life, start = min(math.ceil(timeout) + _RECORD_EXTRA_SECONDS, _RECORD_SECONDS_MAX), int(now)
            text = f"revgate-{secrets.token_hex(16)}-{self._life}s-{start}"
        elif not (isinstance(text, str) and re.fullmatch("[ -~]{1,255}", text)):
            raise ValueError("an idempotency key is a str of 1 to 255 printable ASCII characters")
        elif parts := _GENERATED.fullmatch(text):
            self._life, start = int(parts[1]), int(parts[2])
        self.text, self._end = text, start + self._life - _RECORD_MARGIN_SECONDS
        self._monotonic_end = time.monotonic() + self._end - now

    def seconds_left(self) -> float:
        # The monotonic clock stands still while the machine is suspended, and the wall clock can be set back.
        return min(self._end - time.time(), self._monotonic_end - time.monotonic())

    def attach(self, request: Request) -> Request:
        # For printable ASCII, a string of JSON is also a string of an HTTP header.
        headers = {**request.headers, "Idempotency-Key": json.dumps(self.text)}
        return Request(request.method, f"{request.url}?idempotency_ttl={self._life}s", request.body, headers)


def is_generated(text: str | None) -> bool:
    """A program gets such a key only from a call whose outcome is unknown."""
    return isinstance(text, str) and bool(_GENERATED.fullmatch(text))
