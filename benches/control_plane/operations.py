"""Maintenance of three members with TLS under the load of 5,000 nodes."""

import argparse
import contextlib
import shutil
import ssl
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from disks.volume import run
from kit.client import fetch, fetch_json, until
from kit.launcher import HOST, Member, form_cluster, openssl

from control_plane import load
from control_plane.limits import TASK_SECONDS_MAX, Figures, service

# Each step is followed by a compaction, and by load on the returned member.
SETTLE_SECONDS = 10


class TlsMember(Member):
    def __init__(self, command: list[str], data_dir: Path, certificate: Path) -> None:
        super().__init__(command, data_dir, "https", "https")
        self.context = ssl.create_default_context(cafile=certificate)

    def is_ready(self) -> bool:
        return bool(fetch(f"{self.url}/readyz", context=self.context))

    def call(self, method: str, **request: object) -> Any:
        return fetch_json(f"{self.url}/v3/{method}", "POST", request, seconds=TASK_SECONDS_MAX, context=self.context)

    def resume(self) -> None:
        self.start().wait_ready(self.is_ready, TASK_SECONDS_MAX)


def create_certificate(root: Path) -> tuple[Path, list[str]]:
    """Returns an authority, and the flags for a certificate of it."""
    authority, authority_key, certificate, key = (root / name for name in ("ca.pem", "ca.key", "cert.pem", "cert.key"))
    new = ["req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes"]
    usage = ["-addext", "keyUsage=critical,keyCertSign"]
    openssl(*new, "-subj", "/CN=authority", *usage, "-keyout", authority_key, "-out", authority)
    extensions = ["-addext", f"subjectAltName=IP:{HOST}", "-addext", "basicConstraints=CA:false"]
    signed: list[str | Path] = ["-CA", authority, "-CAkey", authority_key]
    openssl(*new, "-subj", "/CN=member", *extensions, *signed, "-keyout", key, "-out", certificate)
    files = [f"cert-file={certificate}", f"key-file={key}"]
    flags = [f"--{side}{file}" for side in ("", "peer-") for file in files]
    return authority, [*flags, f"--peer-trusted-ca-file={authority}"]


@contextlib.contextmanager
def loaded_cluster(root: Path, command: list[str], pods: int, report: load.Report) -> Iterator[list[TlsMember]]:
    """Yields members under load. Afterwards, fills the report, and checks that their histories are equal."""
    authority, flags = create_certificate(root)
    with contextlib.ExitStack() as stack:
        members = [TlsMember([*command, *flags], root / f"m{number}", authority) for number in range(3)]
        for member in members:
            stack.callback(shutil.rmtree, member.data_dir, ignore_errors=True)
            stack.callback(member.close)
        form_cluster(members)
        for member in [member.start() for member in members]:
            member.wait_ready(member.is_ready)
        with load.running(members, None, pods=pods, failover=True, cacert=authority) as figures:
            yield members
        report |= figures
        revision = members[0].call("kv/range", key="AA==")["header"]["revision"]
        for member in members:
            member.call("kv/range", key="AA==")
        hashes = {member.call("maintenance/hashkv", revision=revision)["hash"] for member in members}
        assert len(hashes) == 1, f"the members differ: {hashes}"


def roll(members: list[TlsMember], program: str | None = None) -> float:
    """Restarts one member at a time, with another program if one is given. Returns the longest restart, in seconds."""
    longest = 0.0
    for member in members:
        began = time.monotonic()
        assert member.stop() == 0, member.log_text()
        member.command[0] = program or member.command[0]
        member.resume()
        longest = max(longest, time.monotonic() - began)
        time.sleep(SETTLE_SECONDS)
    return longest


def operations(root: Path, command: list[str], options: argparse.Namespace) -> Figures:
    """Restarts all members in turn, and replaces one."""
    report: load.Report = {}
    with loaded_cluster(root, command, int(options.gigabytes * 1e9 / load.POD_BYTES), report) as members:
        yield "longest restart, s", roll(members)
        replaced, began = members[-1], time.monotonic()
        replaced.kill()
        shutil.rmtree(replaced.data_dir)
        replaced.resume()
        until(lambda: not replaced.call("maintenance/status").get("isLearner"), "it votes", 0.5, TASK_SECONDS_MAX)
        yield "replacing a member, s", time.monotonic() - began
        time.sleep(SETTLE_SECONDS)
    yield "repeated requests", report["retries"]
    yield from service(report)


def upgrade(root: Path, command: list[str], options: argparse.Namespace) -> Figures:
    """Goes from the program of --older to this one, back during the hold, and forward again."""
    report: load.Report = {}
    with loaded_cluster(root, [options.older, *command[1:]], 10_000, report) as members:
        for program in command[0], options.older, command[0]:
            roll(members, program)
        run(command[0], "upgrade", "finish", f"--endpoint={members[0].url}", f"--cacert={root / 'ca.pem'}")
        time.sleep(SETTLE_SECONDS)
    yield "repeated requests", report["retries"]
    yield from service(report)
