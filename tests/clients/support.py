"""Shared by the client tests: the address of the server, HTTP requests, and waiting for a condition."""

import json
import os
import urllib.error
import urllib.parse
import urllib.request
from functools import partial

from kit import client

ENDPOINT = os.environ["REVGATE_ENDPOINT"]
HOST = urllib.parse.urlsplit(ENDPOINT).hostname
PORT = urllib.parse.urlsplit(ENDPOINT).port
WAIT_SECONDS_MAX = 15

until = partial(client.until, seconds=WAIT_SECONDS_MAX, tolerate=())


def prefix_end(key):
    """Returns the end of the range of all keys with the prefix `key`."""
    data = bytearray(key.encode() if isinstance(key, str) else key)
    data[-1] += 1
    return bytes(data)


def call(path, body, headers=None, method="POST"):
    """Sends a request. Returns the status, the headers and the text of the response. `body` is JSON-compatible or bytes."""
    data = body if isinstance(body, bytes) or body is None else json.dumps(body).encode()
    request = urllib.request.Request(ENDPOINT + path, data=data, headers=headers or {}, method=method)
    try:
        with urllib.request.urlopen(request, timeout=WAIT_SECONDS_MAX) as response:
            return response.status, response.headers, response.read().decode()
    except urllib.error.HTTPError as error:
        return error.code, error.headers, error.read().decode()


def post(path, body, headers=None):
    """Sends a request that must succeed. Returns the JSON of the response."""
    status, _, text = call(path, body, headers)
    assert status == 200, f"{path}: {status} {text}"
    return json.loads(text)
