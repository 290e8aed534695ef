"""Measures what the continuous backup costs a member, and how long a restore takes. Prints medians and spreads.

    benches/run backup target/release/revgate puts
    benches/run backup target/release/revgate restore

Needs `minio`, `etcdutl` and etcd's `benchmark` tool in PATH. `restore` needs 6 GB of disk space.
"""

import argparse
import contextlib
import functools
import json
import os
import random
import re
import selectors
import shutil
import socket
import statistics
import subprocess
import tempfile
import time
import urllib.request
from collections import defaultdict
from collections.abc import Callable, Iterator
from pathlib import Path

from kit.bucket import BUCKET, Minio, s3_environment
from kit.launcher import HOST, Member

CONNECTIONS = 64
VALUE_BYTES = 256
PUT_KEYS = 100_000
BASE_KEYS = 250_000
BASE_VALUE_BYTES = 4000
CHANGES = 1_000_000
# Larger than the window of zstd, so that repeated values do not improve the compression.
CORPUS_BYTES = 64 << 20
MEMORY_POLL_SECONDS = 0.01


@functools.cache
def corpus() -> bytes:
    """Returns JSON records with repeated names and random ids. zstd shrinks them to about a fifth."""
    rng, text = random.Random(0), bytearray()
    while len(text) < CORPUS_BYTES:
        app = rng.choice(("checkout", "search", "gateway", "billing", "mailer"))
        record = {
            "metadata": {
                "name": f"{app}-{rng.randbytes(4).hex()}",
                "uid": rng.randbytes(16).hex(),
                "labels": {"app": app},
            },
            "spec": {"image": f"{app}:1.{rng.randrange(40)}", "nodeName": f"node-{rng.randrange(500)}"},
            "status": {"phase": "Running", "podIP": f"10.4.{rng.randrange(256)}.{rng.randrange(256)}"},
        }
        text += json.dumps(record).encode()
    return bytes(text)


def send_puts(member: Member, count: int, folder: str, keys: int, size: int) -> float:
    """Writes different values over HTTP, with one request in flight on each connection. Returns puts per second."""
    text, rng, sent = corpus(), random.Random(count), 0
    began = time.monotonic()
    with selectors.DefaultSelector() as selector, contextlib.ExitStack() as sockets:

        def send(connection: socket.socket) -> None:
            nonlocal sent
            if sent == count:
                selector.unregister(connection)
                return
            # A prime step visits all keys, out of order.
            key, offset = sent * 7919 % keys, rng.randrange(len(text) - size)
            head = f"PUT /kv/{folder}/{key:024} HTTP/1.1\r\nhost: {HOST}\r\ncontent-length: {size}\r\n\r\n"
            connection.sendall(head.encode() + text[offset : offset + size])
            sent += 1

        for _ in range(CONNECTIONS):
            connection = sockets.enter_context(socket.create_connection((HOST, member.port)))
            selector.register(connection, selectors.EVENT_READ, connection)
            send(connection)
        while selector.get_map():
            for ready, _ in selector.select():
                response = b""
                while not response.rstrip().endswith(b"}"):
                    part = ready.data.recv(4096)
                    assert part, "the member closed the connection"
                    response += part
                assert response.startswith((b"HTTP/1.1 200", b"HTTP/1.1 201")), response
                send(ready.data)
    return count / (time.monotonic() - began)


def puts_over_http(member: Member, count: int) -> float:
    return send_puts(member, count, "app", PUT_KEYS, VALUE_BYTES)


def puts_over_grpc(member: Member, count: int) -> float:
    flags = f"--clients={CONNECTIONS} --conns=8 --key-size=32 --val-size={VALUE_BYTES} --key-space-size={PUT_KEYS}"
    command = ["benchmark", "put", f"--endpoints={member.url}", f"--total={count}", *flags.split()]
    report = subprocess.run(command, capture_output=True, text=True, check=True).stdout
    assert "Error distribution" not in report, report
    return float(re.findall(r"Requests/sec:\s+(\S+)", report)[0])


def wait_for_backup(member: Member, revision: int) -> None:
    def has_uploaded() -> bool:
        with urllib.request.urlopen(f"{member.url}/metrics") as response:
            metrics = dict(re.findall(r"^revgate_backup_(\w+) (\S+)$", response.read().decode(), re.MULTILINE))
        assert float(metrics["gaps_total"]) == 0, "the backup has a gap"
        return float(metrics["revision"]) >= revision

    member.wait_ready(has_uploaded)


def spread(values: list[float], digits: int) -> str:
    return f"{statistics.median(values):,.{digits}f} ({min(values):,.{digits}f} to {max(values):,.{digits}f})"


def ratios(values: list[float], baseline: list[float]) -> list[float]:
    return [value / base for value, base in zip(values, baseline, strict=True)]


class Bench:
    def __init__(self, options: argparse.Namespace, minio: Minio) -> None:
        self.revgate, self.rounds, self.requests = options.revgate, options.rounds, options.requests
        self.work: Path = options.dir
        self.baseline: str | None = options.baseline
        self.env = s3_environment(minio.port)

    @contextlib.contextmanager
    def member(self, url: str | None, program: str | None = None) -> Iterator[Member]:
        command = [program or self.revgate, "serve", "--quota-backend-bytes=8589934592"]
        command += [f"--backup-url={url}"] if url else []
        with contextlib.closing(Member(command, self.work / "member", has_peers=False, env=self.env)) as member:
            yield member.start().wait_ready(member.is_ready)

    def measure_puts(self, load: Callable[[Member, int], float], program: str, has_backup: bool) -> tuple[float, float]:
        """Returns puts per second, and the member's CPU time per put in µs, including the last upload."""
        with self.member(f"s3://{BUCKET}/puts-{time.time_ns()}" if has_backup else None, program) as member:
            if has_backup:
                wait_for_backup(member, 1)
            before = member.cpu_seconds()
            rate = load(member, self.requests)
            if has_backup:
                wait_for_backup(member, 1 + self.requests)
            cpu = (member.cpu_seconds() - before) / self.requests * 1e6
        shutil.rmtree(member.data_dir)
        return rate, cpu

    def puts(self) -> None:
        variants = {"backup off": (self.revgate, False), "backup on": (self.revgate, True)}
        variants |= {"baseline, backup on": (self.baseline, True)} if self.baseline else {}
        print("| client | value | backup on | compared with | its value | ratio |\n" + "| --- " * 6 + "|")
        for client, load in (("gRPC", puts_over_grpc), ("HTTP", puts_over_http)):
            results = defaultdict(list)
            for number in range(self.rounds):
                for variant in sorted(variants, reverse=number % 2 == 0):
                    results[variant].append(self.measure_puts(load, *variants[variant]))
            own = results.pop("backup on")
            for column, (name, digits) in enumerate((("puts/s", 0), ("CPU µs/put", 1))):
                for variant, compared in results.items():
                    on, other = ([result[column] for result in each] for each in (own, compared))
                    cells = [spread(on, digits), variant, spread(other, digits), spread(ratios(on, other), 2)]
                    print("|", " | ".join([client, name, *cells]), "|")

    def prepare(self) -> None:
        """Creates a backup of a large store and many changes, and a snapshot of the final state."""
        if (self.work / "final.db").exists():
            return
        with self.member(None) as member:
            send_puts(member, BASE_KEYS, "base", BASE_KEYS, BASE_VALUE_BYTES)
            member.stop()
        with self.member(f"s3://{BUCKET}/restore") as member:
            wait_for_backup(member, 1 + BASE_KEYS)
            puts_over_http(member, CHANGES)
            wait_for_backup(member, 1 + BASE_KEYS + CHANGES)
            save = [self.revgate, "snapshot", "save", str(self.work / "final.db"), f"--endpoint={member.url}"]
            subprocess.run(save, check=True, capture_output=True)
        shutil.rmtree(member.data_dir)

    def measure_restore(self, command: list[str]) -> tuple[float, float]:
        """Returns the duration in seconds, and the highest sample of the anonymous memory in MiB."""
        target, log, peak = self.work / "restored", self.work / "restore.log", 0
        os.sync()
        began = time.monotonic()
        with log.open("w") as output:
            child = subprocess.Popen([*command, f"--data-dir={target}"], env=self.env, stdout=output, stderr=output)
        while child.poll() is None:
            status = Path(f"/proc/{child.pid}/status").read_text()
            peak = max([peak, *map(int, re.findall(r"RssAnon:\s+(\d+)", status))])
            time.sleep(MEMORY_POLL_SECONDS)
        seconds = time.monotonic() - began
        assert child.returncode == 0, log.read_text()
        shutil.rmtree(target)
        return seconds, peak / 1024

    def restore(self) -> None:
        self.prepare()
        url, final = f"s3://{BUCKET}/restore", self.work / "final.db"
        listing = subprocess.check_output([self.revgate, "backup", "list", url, "--json"], env=self.env)
        [timeline] = json.loads(listing)["timelines"]
        assert timeline["snapshots"] == 1, f"a later snapshot would replace some of the changes: {timeline}"
        sizes = f"{timeline['bytes'] / 1e6:,.0f} MB; final snapshot: {final.stat().st_size / 1e6:,.0f} MB"
        print(f"backup: {timeline['objects']} objects, {sizes}\n")
        commands = {"etcdutl": ["etcdutl", "snapshot", "restore", str(final)]}
        for changes in (CHANGES, CHANGES // 10, 0):
            revision = f"--revision={1 + BASE_KEYS + changes}"
            commands[f"revgate, {changes:,} changes"] = [self.revgate, "backup", "restore", url, revision]
            if self.baseline:
                commands[f"baseline, {changes:,} changes"] = [self.baseline, "backup", "restore", url, revision]
        seconds, memory = defaultdict(list), defaultdict(list)
        for number in range(self.rounds):
            for name in sorted(commands, reverse=number % 2 == 1):
                duration, peak = self.measure_restore(commands[name])
                seconds[name].append(duration)
                memory[name].append(peak)
        print("| restore | s | ratio to etcdutl | anonymous MiB |\n" + "| --- " * 4 + "|")
        for name in commands:
            ratio = spread(ratios(seconds[name], seconds["etcdutl"]), 2)
            print(f"| {name} | {spread(seconds[name], 1)} | {ratio} | {max(memory[name]):,.0f} |")
        for name in filter(lambda name: name.startswith("baseline"), commands):
            own = seconds[name.replace("baseline", "revgate")]
            print(f"speed relative to the {name}: {spread(ratios(seconds[name], own), 2)}")


def main() -> None:
    parser = argparse.ArgumentParser(
        "benches/run backup", description=__doc__, formatter_class=argparse.RawTextHelpFormatter
    )
    parser.add_argument("revgate", help="a release build")
    parser.add_argument("step", choices=("puts", "prepare", "restore"))
    parser.add_argument("--baseline", help="an earlier release, with which each step also compares")
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--requests", type=int, default=150_000, help="puts in each measurement")
    parser.add_argument("--dir", type=Path, help="keeps the data, so that `restore` can reuse that of `prepare`")
    options = parser.parse_args()
    with contextlib.ExitStack() as resources:
        options.dir = (options.dir or Path(resources.enter_context(tempfile.TemporaryDirectory()))).resolve()
        options.dir.mkdir(exist_ok=True)
        minio = resources.enter_context(contextlib.closing(Minio(options.dir / "minio")))
        minio.start_with_bucket()
        getattr(Bench(options, minio), options.step)()


if __name__ == "__main__":
    main()
