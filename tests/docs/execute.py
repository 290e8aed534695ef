#!/usr/bin/env python3
"""Runs the shell and Python blocks of each page in order, against a new server: execute.py REVGATE.

A block runs if it uses only the programs in RUNNABLE, and names no other host and no directory of the system.
commands.py checks the other blocks. The ports of a page are replaced with free ones. Two conventions prepare a block:

    <!-- test setup: COMMAND -->     runs a command that the reader does not need
    # NAME.yaml                      as the first line of a YAML block, saves the block under this name
"""

import contextlib
import os
import random
import re
import shlex
import signal
import socket
import subprocess
import sys
import tempfile
import textwrap
from pathlib import Path

from pages import FENCE, ROOT, SHELLS, files, simple_commands

RUNNABLE = {"revgate", "curl", "jq", "openssl", "echo", "printf", "base64", "export", "mkdir", "sleep"}
ELSEWHERE = re.compile(r"[ =]/(var|etc|usr)/|://(?!localhost|127\.0\.0\.1|0\.0\.0\.0)")
# The server only compares the origins in this flag, and never connects to them.
ORIGINS = re.compile(r"--cors[ =]\S+")
# The suites `hosts`, `kubernetes_undo`, `membership_manual`, `recipes` and `web` run these pages.
OWN_SUITE = {"docs/control-plane.md", "docs/membership.md", "docs/recipes.md", "docs/tutorial.md"}
# A digit or a variable before the last four digits of a port selects a member of a cluster.
ADDRESS = re.compile(r"(?:localhost|127\.0\.0\.1|0\.0\.0\.0):(\d|\$\{\w+\})?(\d{4})\b")
STEP = re.compile(rf"{FENCE.pattern}|^<!-- test setup: (.*?) -->$", FENCE.flags)
PAGE_SECONDS_MAX = 60


def is_free(port):
    try:
        socket.create_server(("127.0.0.1", port)).close()
    except OSError:
        return False
    return True


def with_free_ports(script):
    """Replaces the ports. The new ones are below 32768, where the kernel does not assign ports to other programs."""
    # Browsers and `fetch` refuse some ports from 1719 on.
    numbers = random.sample(range(1100, 1700), 600)
    free = (number for number in numbers if all(is_free(member * 10_000 + number) for member in range(4)))
    ports = {old: next(free) for old in {old for _, old in ADDRESS.findall(script)}}
    return ADDRESS.sub(lambda match: f"127.0.0.1:{match[1] or ''}{ports[match[2]]}", script)


def steps(text):
    """Returns the scripts that the page runs, and None for each shell block that cannot run."""
    for language, code, setup in STEP.findall(text):
        code = textwrap.dedent(code)
        if setup:
            yield setup
        elif language in SHELLS:
            is_local = not ELSEWHERE.search(ORIGINS.sub("", code))
            yield code if is_local and all(words[0] in RUNNABLE for words in simple_commands(code)) else None
        elif language == "python":
            yield f"PYTHONPATH={shlex.quote(str(ROOT / 'clients/python'))} python3 -B -c {shlex.quote(code)}"
        elif language == "yaml" and (name := re.match(r"# ([\w-]+\.yaml)\n", code)):
            yield f"printf %s {shlex.quote(code)} >{name[1]}"


def failure(revgate, scripts):
    """Runs the scripts in one shell. Returns the end of their output if a command fails, otherwise None."""
    prelude = Path(__file__).with_name("prelude.sh").read_text()
    script = with_free_ports("\n".join([prelude, *scripts]))
    with tempfile.TemporaryDirectory() as work, tempfile.TemporaryFile("w+", errors="replace") as output:
        environment = {"PATH": os.environ["PATH"], "HOME": work, "PROGRAM": os.path.abspath(revgate)}
        streams = {"stdin": subprocess.DEVNULL, "stdout": output, "stderr": output}
        shell = subprocess.Popen(["bash", "-c", script], cwd=work, env=environment, start_new_session=True, **streams)
        try:
            status = shell.wait(PAGE_SECONDS_MAX)
        except subprocess.TimeoutExpired:
            status = f"still running after {PAGE_SECONDS_MAX} s"
        finally:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(shell.pid, signal.SIGKILL)
            shell.wait()
        output.seek(0)
        return None if status == 0 else f"{output.read()[-2000:]}\nstatus: {status}"


def main(revgate):
    failed = executed = 0
    for page in files(ROOT, "*.md"):
        name = str(page.relative_to(ROOT))
        found = [] if name in OWN_SUITE else list(steps(page.read_text()))
        if scripts := [script for script in found if script]:
            output = failure(revgate, scripts)
            print(f"{name}: ran {len(scripts)} of {len(found)} steps" + (f", and failed:\n{output}" if output else ""))
            failed += output is not None
            executed += len(scripts)
    return failed > 0 or executed == 0


if __name__ == "__main__":
    # The servers are in their own session, so only this process can stop them.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    sys.exit(main(sys.argv[1]))
