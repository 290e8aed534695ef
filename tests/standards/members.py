"""Members with a known environment, and their metrics and logs."""

import json
import os
import re
from pathlib import Path

from kit.client import fetch
from kit.launcher import HOST, Member, free_port

ROOT = Path(__file__).resolve().parents[2]
REVGATE = os.path.abspath(os.environ["REVGATE"])
SERVE = [REVGATE, "serve", "--unsafe-no-fsync"]


def environment(variables=None):
    """Inherits only PATH, because the machine may name a collector or CAs of its own."""
    return {"PATH": os.environ["PATH"], **(variables or {})}


def free_url():
    return f"http://{HOST}:{free_port()}"


def new_member(stack, data_dir, flags=(), variables=None, has_peers=False):
    member = Member([*SERVE, *flags], data_dir, has_peers=has_peers, env=environment(variables))
    stack.callback(member.close)
    return member


def samples(member):
    """Returns the name, the labels and the value of each series."""
    found = re.findall(r"^(\w+)(?:\{(.*)\})? (\S+)$", fetch(f"{member.url}/metrics").decode(), re.MULTILINE)
    return [(name, dict(re.findall(r'(\w+)="([^"]*)"', labels)), float(value)) for name, labels, value in found]


def total(member, name, **labels):
    return sum(value for own, all_, value in samples(member) if own == name and labels.items() <= all_.items())


def warnings(member, subject):
    """Returns the warnings of the log that contain `subject` as a whole word."""
    lines = [line for line in member.log_text().splitlines() if line.startswith("{")]
    return [line for line in lines if json.loads(line)["level"] == "WARN" and re.search(rf"\b{subject}\b", line)]
