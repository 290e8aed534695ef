"""Starts and profiles the servers of compare.py."""

import base64
import contextlib
import json
import os
import re
import shlex
import signal
import ssl
import subprocess
import tempfile
import time
import urllib.request
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from infrastructure.delay_proxy import DelayProxy
from kit.launcher import HOST, Member, Process, form_cluster, free_port

# The key that gets read.
KEY = b"key"


class Certificates:
    """A CA, and one certificate for clients, servers and peers."""

    def __init__(self, work: str) -> None:
        request = "openssl req -x509 -newkey rsa:2048 -nodes"
        for command in (
            f"{request} -subj /CN=ca -keyout ca.key -out ca.crt -addext keyUsage=keyCertSign",
            f"{request} -subj /CN=store -keyout store.key -out store.crt -CA ca.crt -CAkey ca.key"
            f" -addext basicConstraints=CA:FALSE -addext subjectAltName=IP:{HOST}",
        ):
            subprocess.run(command.split(), cwd=work, capture_output=True, check=True)
        ca, cert, key = f"{work}/ca.crt", f"{work}/store.crt", f"{work}/store.key"
        flags = [f"cert-file={cert}", f"key-file={key}", f"trusted-ca-file={ca}", "client-cert-auth"]
        self.member_flags = [prefix + flag for prefix in ("--", "--peer-") for flag in flags]
        self.client_files = {"cacert": ca, "cert": cert, "key": key}
        self.tool_flags = [f"--{name}={file}" for name, file in self.client_files.items()]
        self.context = ssl.create_default_context(cafile=ca)
        self.context.load_cert_chain(cert, key)


@dataclass
class Service:
    """Running servers, and the flags with which etcd's tool connects to them."""

    pids: list[int]
    tool_flags: list[str]
    peer_ports: Sequence[int] = ()
    follower_url: str | None = None

    def peer_segments(self) -> int:
        """Returns the number of TCP segments with data that the open connections between members have carried."""
        sockets = "".join(subprocess.getoutput(f"ss -tinH sport = :{port}") for port in self.peer_ports)
        return sum(map(int, re.findall(r"data_segs_(?:in|out):(\d+)", sockets)))

    def cpu_seconds(self) -> float:
        # This is the ID that clock_getcpuclockid returns on Linux. /proc has a resolution of only 10 ms.
        return sum(time.clock_gettime(~pid << 3 | 2) for pid in self.pids)


@contextlib.contextmanager
def running_members(
    command: Sequence[str], size: int, tls: Certificates | None, round_trip_seconds: float = 0
) -> Iterator[list[Member]]:
    """Yields a cluster that contains KEY, with its leader first. Fails at the end if the leader has changed."""

    def call(member: Member, path: str, **fields: bytes) -> Any:
        body = json.dumps({name: base64.b64encode(value).decode() for name, value in fields.items()}).encode()
        with urllib.request.urlopen(f"{member.url}/v3/{path}", body, 10, context=tls.context if tls else None) as reply:
            return json.load(reply)

    def leader() -> Member | None:
        for member in members:
            member.assert_running()
            status = call(member, "maintenance/status")
            if status.get("leader") == status["header"]["member_id"]:
                return member
        return None

    with tempfile.TemporaryDirectory() as work, contextlib.ExitStack() as stack:
        scheme, flags = ("https", tls.member_flags) if tls else ("http", [])
        members = [Member([*command, *flags], f"{work}/m{number}", scheme, scheme) for number in range(size)]
        for member in members if round_trip_seconds else []:
            proxy = stack.enter_context(contextlib.closing(DelayProxy(member.peer_port, round_trip_seconds)))
            member.peer_url = f"{scheme}://{HOST}:{proxy.port}"
        form_cluster(members)
        for member in members:
            stack.callback(member.close)
            member.start()
        members[0].wait_ready(lambda: leader() and all(call(m, "kv/put", key=KEY, value=bytes(256)) for m in members))
        first = leader()
        members.sort(key=lambda member: member is not first)
        yield members
        assert leader() is first, f"the leader of {shlex.join(command)} changed during the measurement"


@contextlib.contextmanager
def cluster(command: str, size: int, tls: Certificates | None, connect_to: str) -> Iterator[Service]:
    with running_members(shlex.split(command), size, tls) as members:
        targets = {"leader": members[:1], "follower": members[-1:], "all": members}[connect_to]
        endpoints = "--endpoints=" + ",".join(member.url for member in targets)
        pids, ports = [m.child.pid for m in members if m.child], [member.peer_port for member in members]
        yield Service(pids, [endpoints, *(tls.tool_flags if tls else [])], ports, members[-1].url)


@contextlib.contextmanager
def empty_service(program: str, objects: int, tls: Certificates | None) -> Iterator[Service]:
    """Starts the program of tests/etcd/empty."""
    scheme, flags = ("https", tls.tool_flags) if tls else ("http", [])
    address = f"{HOST}:{free_port()}"
    command = [program, f"--listen={address}", f"--objects={objects}", *flags]
    with tempfile.TemporaryDirectory() as work, contextlib.closing(Process(command, f"{work}/empty.log")) as server:
        server.start().wait_ready(lambda: "listening" in server.log_text())
        assert server.child
        yield Service([server.child.pid], [f"--endpoints={scheme}://{address}", *flags])


@contextlib.contextmanager
def recording(directory: Path | None, name: str, flags: str, pids: Sequence[int]) -> Iterator[None]:
    """Records the processes in NAME.data, and lists them in NAME.pids. Does nothing without a directory."""
    if directory is None:
        yield
        return
    directory.mkdir(parents=True, exist_ok=True)
    listed = ",".join(map(str, pids))
    (directory / f"{name}.pids").write_text(listed + "\n")
    command = ["perf", "record", "--quiet", "--no-buildid", "--control=fd:0,1", *shlex.split(flags)]
    command += ["-p", listed, "-o", f"{directory}/{name}.data"]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as perf:
        assert perf.stdin and perf.stdout
        try:
            # perf answers once it has attached to the processes.
            os.write(perf.stdin.fileno(), b"ping\n")
            answer = perf.stdout.readline()
            assert answer, f"failed to start {shlex.join(command)}"
            yield
        finally:
            perf.send_signal(signal.SIGINT)
            perf.wait()
