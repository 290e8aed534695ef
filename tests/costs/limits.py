"""Checks that a get and a put of 256 bytes on /kv stay within their limits of work: limits.py REVGATE.

The limits include the work of the libraries. docs/internals/performance.md has their shares.
"""

import contextlib
import http.client
import sys

from kit.costs import counted_member
from kit.launcher import HOST, WAIT_SECONDS_MAX

# The cheapest round has no background work.
ROUNDS, REQUESTS = 40, 20
LIMITS = {
    "PUT": {"allocations": 75, "allocated_bytes": 29_000, "clock_reads": 60},
    "GET": {"allocations": 14, "allocated_bytes": 8_000, "clock_reads": 12},
}


def send_round(connection, method):
    for number in range(REQUESTS):
        body = "v" * 256 if method == "PUT" else ""
        head = f"{method} /kv/k/{number} HTTP/1.1\r\nHost: {HOST}\r\nContent-Length: {len(body)}\r\n\r\n"
        # A body in a second packet would wake the member once more, depending on the timing.
        connection.sock.sendall((head + body).encode())
        with http.client.HTTPResponse(connection.sock) as response:
            response.begin()
            assert response.status in (200, 201) and response.read(), response.status
    return REQUESTS


def main():
    exceeded = []
    with counted_member(sys.argv[1]) as member:
        with contextlib.closing(http.client.HTTPConnection(HOST, member.port, timeout=WAIT_SECONDS_MAX)) as connection:
            connection.connect()
            for method, limits in LIMITS.items():
                # The first requests can still fit into the connection's first read buffer.
                send_round(connection, method)
                send_round(connection, method)
                rounds = [member.costs_of(lambda it=method: send_round(connection, it)) for _ in range(ROUNDS)]
                for name, limit in limits.items():
                    found = min(getattr(costs, name) for costs in rounds)
                    assert found > 0, f"the counter of {name} does not work"
                    print(f"{method}, {name}: {found:.1f}, limit {limit}")
                    if found > limit:
                        exceeded.append(f"{method} exceeds its limit of {name}")
    sys.exit("\n".join(exceeded) or None)


if __name__ == "__main__":
    main()
