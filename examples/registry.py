"""A service registry: lists the running instances of a service. An instance that fails disappears after 10 s.

    python3 registry.py register SERVICE ADDRESS     until Ctrl+C
    python3 registry.py list SERVICE
"""

import base64
import http.client
import json
import os
import sys
import time
import urllib.request
from typing import Any

SERVER = os.environ.get("REVGATE_ENDPOINT", "http://localhost:2379")
TTL_SECONDS = 10
ATTEMPTS = 3


class Failed(Exception):
    """A request has failed in all attempts."""


def call(path: str, **request: object) -> Any:
    """Sends a request, and repeats it after a failure. Each request of this program is safe to repeat."""
    for attempt in range(ATTEMPTS):
        time.sleep(attempt / 4)
        try:
            with urllib.request.urlopen(f"{SERVER}/v3/{path}", json.dumps(request).encode(), timeout=5) as response:
                reply = json.load(response)
            # A renewal is a stream, which can report an error after status 200.
            if not (reason := reply.get("error")):
                return reply
        except (OSError, http.client.HTTPException, ValueError) as error:
            reason = error
    raise Failed(f"{path} has failed: {reason}")


def encode(text: str) -> str:
    return base64.b64encode(text.encode()).decode()


def register(service: str, address: str) -> None:
    """Puts the key `services/SERVICE/ADDRESS` with a lease, and renews the lease."""
    lease, is_registered = None, False
    try:
        while True:
            try:
                # The response to an expired lease has no TTL.
                if lease is None or "TTL" not in call("lease/keepalive", ID=lease)["result"]:
                    lease, is_registered = call("lease/grant", TTL=TTL_SECONDS)["ID"], False
                if not is_registered:
                    call("kv/put", key=encode(f"services/{service}/{address}"), value=encode(address), lease=lease)
                    is_registered = True
                    print(f"registered {address}", flush=True)
            except Failed as error:
                print(f"{error}; trying again", file=sys.stderr)
            time.sleep(TTL_SECONDS / 5)
    except KeyboardInterrupt:
        try:
            if lease is not None:
                call("lease/revoke", ID=lease)  # deletes the key
        except Failed as error:
            print(f"{error}; the key expires with its lease", file=sys.stderr)


def instances(service: str) -> list[str]:
    # The range ends before `0`, the character after `/`.
    response = call("kv/range", key=encode(f"services/{service}/"), range_end=encode(f"services/{service}0"))
    return [base64.b64decode(pair["value"]).decode() for pair in response.get("kvs", [])]


match sys.argv[1:]:
    case ["register", service, address]:
        register(service, address)
    case ["list", service]:
        try:
            print("\n".join(instances(service)))
        except Failed as failure:
            sys.exit(str(failure))
    case _:
        sys.exit(__doc__)
