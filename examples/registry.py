"""A service registry: lists the running instances of a service. An instance that fails disappears after 10 s.

    python3 registry.py register SERVICE ADDRESS     until Ctrl+C
    python3 registry.py list SERVICE
"""

import contextlib
import os
import sys
import threading
import time

import revgate

client = revgate.Client(os.environ.get("REVGATE_ENDPOINT", "http://localhost:2379"))


def register(service: str, address: str) -> None:
    while True:
        try:
            with client.hold(f"services/{service}/{address}", address, ttl=10):
                print(f"registered {address}", flush=True)
                threading.Event().wait()
        except revgate.RevgateError as error:
            print(f"{error}; trying again", file=sys.stderr)
            time.sleep(2)


match sys.argv[1:]:
    case ["register", service, address]:
        with contextlib.suppress(KeyboardInterrupt):
            register(service, address)
    case ["list", service]:
        try:
            print("\n".join(entry.text for entry in client.list(f"services/{service}/").entries))
        except revgate.RevgateError as error:
            sys.exit(str(error))
    case _:
        sys.exit(__doc__)
