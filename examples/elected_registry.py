"""Registers an instance. The elected one publishes all addresses in `upstreams`: python3 elected_registry.py ADDRESS"""

import contextlib
import os
import sys
import time

import revgate

client = revgate.Client(os.environ.get("REVGATE_ENDPOINT", "http://localhost:2379"))
address = sys.argv[1]


def lead() -> None:
    with client.lock("publisher", holder=address, ttl=5) as lock:
        print(f"{address} is elected", flush=True)
        for state in client.mirror("instances/", stop=lock.lost):
            if not state.stale:
                # The write is fenced: the server refuses it if the lock has passed to another instance.
                lock.put("upstreams", b" ".join(sorted(state.keys.values())))


with contextlib.suppress(KeyboardInterrupt), client.hold(f"instances/{address}", address, ttl=5):
    while True:
        try:
            lead()
        except revgate.RevgateError as error:
            print(f"{error}; trying again", file=sys.stderr)
            time.sleep(1)
