"""Runs programs in the current directory. Ports are fixed, because each scenario has its own network namespace."""

import http.client
import subprocess
import time
from functools import partial

from kit import client, launcher

WAIT_SECONDS_MAX = 900
UNAVAILABLE = (OSError, http.client.HTTPException)

until = partial(client.until, interval=0.1, seconds=WAIT_SECONDS_MAX, tolerate=UNAVAILABLE)


def log(text):
    print(time.strftime("%H:%M:%S"), text)


def shell(script):
    done = subprocess.run(["bash", "-ec", script], stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)
    assert done.returncode == 0, f"{script}\n{done.stdout}"


def start(name, command):
    """Starts a program that appends its output to NAME.log."""
    return launcher.Process(command.split(), f"{name}.log").start()
