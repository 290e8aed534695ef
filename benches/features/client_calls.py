"""Times our clients on revgate, and etcd's clients on etcd, in alternating rounds. Prints medians and ranges.

Needs aiohttp and aetcd in this Python, and Node.js with the package etcd3 in NODE_PATH.
"""

import argparse
import contextlib
import json
import os
import statistics
import subprocess
import sys
import tempfile
from pathlib import Path

from kit.client import Client
from kit.launcher import Member

HERE = Path(__file__).resolve().parent
PYTHON, NODE = [sys.executable, "-B", str(HERE / "clients_python.py")], ["node", str(HERE / "clients_node.mjs")]
# The server and the command of each row.
ROWS = {
    "Python, `AsyncClient`": ("revgate", [*PYTHON, "asyncio"]),
    "Python, `Client`": ("revgate", [*PYTHON, "blocking"]),
    "Python, aetcd": ("etcd", [*PYTHON, "aetcd"]),
    "Node.js, our client": ("revgate", [*NODE, "revgate"]),
    "Node.js, `etcd3`": ("etcd", [*NODE, "etcd3"]),
}
COLUMNS = {"get": "get", "put": "put", "concurrent": "each of 50 concurrent gets", "watch": "CPU for a watched change"}
# The measured programs expect these changes.
WATCHED_KEY, VALUE, CHANGES = "watched/key", "x" * 100, 5000


def measure(server: list[str], command: list[str]) -> dict[str, float]:
    environment = os.environ | {"PYTHONPATH": str(HERE.parents[1] / "clients/python")}
    with (
        tempfile.TemporaryDirectory() as directory,
        contextlib.closing(Member(server, Path(directory, "member")).run()) as member,
        subprocess.Popen([*command, member.url], env=environment, stdout=subprocess.PIPE, text=True) as program,
    ):
        if not program.stdout or program.stdout.readline() != "watching\n":
            sys.exit(f"{' '.join(command)} has failed")
        writer = Client(member.port)
        for _ in range(CHANGES):
            writer.put(WATCHED_KEY, VALUE)
        figures: dict[str, float] = json.loads(program.stdout.readline())
        return figures


def summary(figures: list[float]) -> str:
    return f"{statistics.median(figures):,.0f} ({min(figures):,.0f} to {max(figures):,.0f})"


def main() -> None:
    parser = argparse.ArgumentParser("benches/run client_calls", description=__doc__)
    parser.add_argument("revgate", metavar="REVGATE")
    parser.add_argument("etcd", metavar="ETCD")
    parser.add_argument("--rounds", type=int, default=5)
    options = parser.parse_args()
    servers = {"revgate": [options.revgate, "serve"], "etcd": [options.etcd]}
    rounds = [
        {name: measure(servers[server], command) for name, (server, command) in ROWS.items()}
        for _ in range(options.rounds)
    ]
    print(f"| µs | {' | '.join(COLUMNS.values())} |\n{'| --- ' * (len(COLUMNS) + 1)}|")
    for name in ROWS:
        print(f"| {name} | {' | '.join(summary([each[name][column] for each in rounds]) for column in COLUMNS)} |")


if __name__ == "__main__":
    main()
