"""Runs programs in the current directory. Ports are fixed, because each scenario has its own network namespace."""

import contextlib
import http.client
import subprocess
import sys
import time
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[1]))
import launcher

WAIT_SECONDS_MAX = 900
UNAVAILABLE = (OSError, http.client.HTTPException)


def log(text):
    print(time.strftime("%H:%M:%S"), text)


def shell(script):
    done = subprocess.run(["bash", "-ec", script], stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)
    assert done.returncode == 0, f"{script}\n{done.stdout}"


def until(condition, what, interval=0.1):
    """Waits until `condition()` returns a true value, and returns it. Failed requests count as false."""
    deadline = time.monotonic() + WAIT_SECONDS_MAX
    while True:
        with contextlib.suppress(*UNAVAILABLE):
            if found := condition():
                return found
        assert time.monotonic() < deadline, f"timed out waiting until {what}"
        time.sleep(interval)


def start(name, command):
    """Starts a program that appends its output to NAME.log."""
    return launcher.Process(command.split(), f"{name}.log").start()
