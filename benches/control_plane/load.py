"""Runs `kubeload`, which sends the requests of three API servers."""

import contextlib
import functools
import json
import signal
import subprocess
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any

from kit.launcher import Member, Unavailable

ROOT = Path(__file__).resolve().parents[2]
FLAGS = ["--quota-backend-bytes=34359738368", "--watch-progress-notify-interval=5s"]
API_SERVERS = 3
POD_BYTES = 15_000

Report = dict[str, Any]


@functools.cache
def program() -> Path:
    path = ROOT / "target/ci/bin/kubeload"
    subprocess.run(["go", "-C", Path(__file__).with_name("kubeload"), "build", "-o", path, "."], check=True)
    return path


def command(members: Sequence[Member], options: dict[str, object]) -> list[str]:
    endpoints = ",".join(members[number % len(members)].url for number in range(API_SERVERS))
    flags = [f"-{name.replace('_', '-')}={value}" for name, value in options.items()]
    return [str(program()), f"-endpoints={endpoints}", *flags]


def fill(members: Sequence[Member], **options: object) -> Report:
    """Creates the objects, and returns the figures of that."""
    output = subprocess.check_output(command(members, options | {"seconds": 0}), text=True)
    report: Report = json.loads(output.splitlines()[-1])
    if report["failures"]:
        raise Unavailable(f"the fill has failed: {report}")
    return report


@contextlib.contextmanager
def running(members: Sequence[Member], seconds: int | None, **options: object) -> Iterator[Report]:
    """Enters after the fill. Leaves after `seconds` of load, or at once if that is None, and fills the report."""
    report: Report = {}
    arguments = command(members, options | {"seconds": seconds or 1_000_000})
    with subprocess.Popen(arguments, stdout=subprocess.PIPE, text=True) as process:
        try:
            assert process.stdout
            if process.stdout.readline() != "begin\n":
                raise Unavailable("kubeload has failed during the fill")
            yield report
            if seconds is None:
                process.send_signal(signal.SIGINT)
            report |= json.loads(process.stdout.readlines()[-1])
        finally:
            process.kill()
