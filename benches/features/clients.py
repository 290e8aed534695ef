"""Starts many puts at once in each client. Prints the time, the most descriptors, and the failures.

Needs Node.js, and aiohttp in this Python.
"""

import argparse
import contextlib
import os
import subprocess
import sys
import tempfile
import time
from pathlib import Path

from kit.client import Client, span
from kit.launcher import POLL_SECONDS, Member

CLIENTS = Path(__file__).resolve().parents[2] / "clients"
NODE = """
const [module, url, puts, folder] = process.argv.slice(1);
const client = new (await import(module)).Client(url);
await Promise.allSettled(Array.from({ length: +puts }, (_, number) => client.put(folder + number, "x")));
"""
PYTHON = """
import asyncio, sys, revgate
from concurrent.futures import ThreadPoolExecutor
url, puts, folder = sys.argv[1:]
keys = [f"{folder}{number}" for number in range(int(puts))]
"""
THREADS = """
with revgate.Client(url) as client, ThreadPoolExecutor(len(keys)) as threads:
    for key in keys:
        threads.submit(client.put, key, "x")
"""
ASYNCIO = """
async def put_all(client):
    await asyncio.gather(*(client.put(key, "x") for key in keys), return_exceptions=True)
asyncio.run(put_all(revgate.AsyncClient(url)))
"""
COMMANDS = {
    "Node.js": ["node", "--input-type=module", "-e", NODE, str(CLIENTS / "javascript/revgate.mjs")],
    "Python, threads": [sys.executable, "-B", "-c", PYTHON + THREADS],
    "Python, asyncio": [sys.executable, "-B", "-c", PYTHON + ASYNCIO],
}


def measure(command: list[str]) -> tuple[float, int]:
    """Returns the seconds of a program, and the most descriptors that it had."""
    began, descriptors = time.monotonic(), 0
    with subprocess.Popen(command, env=os.environ | {"PYTHONPATH": str(CLIENTS / "python")}) as program:
        while program.poll() is None:
            with contextlib.suppress(OSError):
                descriptors = max(descriptors, len(os.listdir(f"/proc/{program.pid}/fd")))
            time.sleep(POLL_SECONDS)
    return time.monotonic() - began, descriptors


def main() -> None:
    parser = argparse.ArgumentParser("benches/run clients", description=__doc__)
    parser.add_argument("program", metavar="REVGATE")
    parser.add_argument("--puts", type=int, default=10_000)
    parser.add_argument("--rounds", type=int, default=3)
    options = parser.parse_args()
    print("| client | s | descriptors | puts that are missing |\n| --- | --- | --- | --- |")
    with tempfile.TemporaryDirectory() as directory:
        with contextlib.closing(Member([options.program, "serve"], Path(directory, "member")).run()) as member:
            for number in range(options.rounds):
                for name, command in COMMANDS.items():
                    folder = f"{number}/{name}/"
                    seconds, descriptors = measure([*command, member.url, str(options.puts), folder])
                    stored = Client(member.port).call("kv/range", **span(folder), count_only=True)
                    missing = options.puts - int(stored.get("count", 0))
                    print(f"| {name} | {seconds:.1f} | {descriptors} | {missing} |", flush=True)


if __name__ == "__main__":
    main()
