"""Compares gets with an OIDC token to gets with a random token, on one member.

Over HTTP, requests are pipelined, so that the server sets the rate.
"""

import argparse
import contextlib
import functools
import json
import socket
import statistics
import subprocess
import tempfile
import time
import urllib.request
from pathlib import Path

from grpc.rows import GET, RATE, Row, load
from grpc.servers import Service
from kit.issuer import Issuer
from kit.launcher import HOST, Member

ROUNDS, CONNECTIONS, PIPELINED, BATCHES = 11, 8, 8, 600
SETUP = (
    "put key ~,user add root,user grant root root,role add r,role grant r read key,user add alice,user grant alice r,"
    "role bind r --service-account shop/web,auth enable"
)


def over_http(member: Member, name: str, password: str) -> float:
    login = json.dumps({"name": name, "password": password}).encode()
    token = json.load(urllib.request.urlopen(f"{member.url}/v3/auth/authenticate", login))["token"]
    requests = f"GET /kv/key HTTP/1.1\r\nHost: localhost\r\nAuthorization: Bearer {token}\r\n\r\n".encode() * PIPELINED
    with contextlib.ExitStack() as stack:
        clients = [stack.enter_context(socket.create_connection((HOST, member.port), 10)) for _ in range(CONNECTIONS)]
        began = time.monotonic()
        for _ in range(BATCHES):
            for client in clients:
                client.sendall(requests)
            for client in clients:
                values = 0
                while values < PIPELINED:
                    received = client.recv(1 << 16)
                    assert received, "the member has closed the connection"
                    values += received.count(b"~")
        return BATCHES * CONNECTIONS * PIPELINED / (time.monotonic() - began)


def over_grpc(tool: str, member: Member, name: str, password: str) -> float:
    service = Service([], [f"--endpoints={member.url}", f"--user={name}:{password}"])
    return load(tool, service, Row("get", 1, GET, 64, CONNECTIONS, 25_000), 1)[RATE]


def main() -> None:
    parser = argparse.ArgumentParser("benches/run tokens", description=__doc__)
    parser.add_argument("revgate")
    parser.add_argument("tool", help="etcd's `benchmark`; see `benches/run grpc --help`")
    options = parser.parse_args()
    revgate = options.revgate
    with tempfile.TemporaryDirectory() as work, Issuer(Path(work)) as issuer:
        command = [revgate, "serve", "--bcrypt-cost=4", *issuer.flags]
        with contextlib.closing(Member(command, f"{work}/data")) as member:
            member.start().wait_ready(member.is_ready)
            for line in SETUP.split(","):
                subprocess.run([revgate, *line.split(), f"--endpoint={member.url}"], input=b"secret", check=True)
            # The token of a pod has about this size.
            logins = [("oidc", issuer.token(pod="x" * 230)), ("alice", "secret")]
            for protocol, measure in ("HTTP", over_http), ("gRPC", functools.partial(over_grpc, options.tool)):
                ratios = []
                for _ in range(ROUNDS):
                    logins.reverse()
                    rates = {name: measure(member, name, password) for name, password in logins}
                    ratios.append(rates["oidc"] / rates["alice"])
                print(f"{protocol}: {statistics.median(ratios):.2f} ({min(ratios):.2f} to {max(ratios):.2f})")


if __name__ == "__main__":
    main()
