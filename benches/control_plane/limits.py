"""One store at its limits of CPU time, disk and network."""

import argparse
import contextlib
import ctypes
import mmap
import os
import re
import shutil
import time
from collections.abc import Iterator
from pathlib import Path

from disks.stores import servers, start
from disks.volume import Volume
from infrastructure.cloud_volume import cpu_limit
from kit.client import Client, RequestFailed, revision_of, until
from kit.launcher import HOST, Member, form_cluster, reserve_port, start_all
from large_store.members import data_file, repeating

from control_plane import load

Figures = Iterator[tuple[str, float]]
TASK_SECONDS_MAX = 1_800
# The size of a modelled volume.
MAP_BYTES = 8 << 30


@contextlib.contextmanager
def members_in(root: Path, command: list[str], count: int, first_number: int = 0) -> Iterator[list[Member]]:
    """Yields members that are not started, and deletes their data afterwards."""
    with contextlib.ExitStack() as stack:
        members = [Member(command, root / f"m{first_number + number}") for number in range(count)]
        for member in members:
            stack.callback(shutil.rmtree, member.data_dir, ignore_errors=True)
            stack.callback(member.close)
        yield members


def revision(member: Member) -> int:
    return revision_of(Client(member.port).call("maintenance/status"))


def wait_for_revision(member: Member, wanted: int) -> None:
    until(lambda: revision(member) >= wanted, f"{member.name} has caught up", 0.1, TASK_SECONDS_MAX)


def service(report: load.Report) -> Figures:
    yield "writes a second", report["writes"] / report["seconds"]
    yield "p99 of a write, ms", report["write_ms"]["p99"]
    yield "longest wait of a list, ms", report["list_ms"]["max"]
    yield "lost watches", report["lost_watches"]
    yield "failed requests", report["failures"]


def cpu(root: Path, command: list[str], options: argparse.Namespace) -> Figures:
    """Sends the load of 30,000 nodes to a member with a fifth of a core."""
    with cpu_limit(0.2) as launcher, members_in(root, command, 1) as [member]:
        member.run()
        assert member.child
        with load.running([member], options.seconds, nodes=30_000, churn=150, pods=4_000, stored_nodes=500) as report:
            (Path(launcher[-1]) / "cgroup.procs").write_text(str(member.child.pid))
    yield from service(report)


@contextlib.contextmanager
def resident(path: Path) -> Iterator[None]:
    """Keeps a growing file in the page cache, as on a host with free memory. Some hosts evict idle pages anyway."""
    libc = ctypes.CDLL(None)
    libc.mmap.restype = ctypes.c_void_p
    libc.mmap.argtypes = [ctypes.c_void_p, ctypes.c_size_t, ctypes.c_int, ctypes.c_int, ctypes.c_int, ctypes.c_long]
    with path.open("rb") as file:
        address, locked = libc.mmap(None, MAP_BYTES, mmap.PROT_READ, mmap.MAP_SHARED, file.fileno(), 0), 0

    def lock_end() -> None:
        nonlocal locked
        size = path.stat().st_size
        # The call fails if the file has just shrunk.
        if libc.mlock(ctypes.c_void_p(address + locked), ctypes.c_size_t(max(size - locked, 0))) == 0:
            locked = size

    try:
        with repeating(lock_end, 1):
            yield
    finally:
        libc.munmap(ctypes.c_void_p(address), ctypes.c_size_t(MAP_BYTES))


def volume(root: Path, command: list[str], options: argparse.Namespace, encrypted: bool = False) -> Figures:
    """Sends more than a volume of 60 MB and 500 requests a second can take."""
    with servers([command], lambda: Volume(root)) as [member]:
        start([member])
        running = load.running([member], options.seconds, nodes=60_000, churn=400, encrypted=encrypted)
        with resident(data_file(member)), running as report:
            member.volume.set_speed("500")
            before = member.volume.counts()
        written = (member.volume.counts() - before)["written"]
    yield "bytes to the volume for each byte of values", written / report["bytes"]
    yield "MB of values a second", report["bytes"] / 1e6 / report["seconds"]
    yield from service(report)


def encrypted(root: Path, command: list[str], options: argparse.Namespace) -> Figures:
    return volume(root, command, options, encrypted=True)


def sent_bytes(leader: Member, member: Member) -> float:
    member_id = int(Client(member.port).call("maintenance/status")["header"]["member_id"])
    name = re.escape(f'etcd_network_peer_sent_bytes_total{{To="{member_id:x}"}}')
    return Client(leader.port).metric(name)


def network(root: Path, command: list[str], options: argparse.Namespace) -> Figures:
    """Counts the bytes that a follower gets for writes, and those that a member gets which returns afterwards."""
    with members_in(root, [*command, "--snapshot-count=20", "--snapshot-catchup-entries=10"], 3) as members:
        form_cluster(members)
        start_all(members)
        leader, follower, late = sorted(members, key=lambda member: not Client(member.port).is_leader())
        late.stop()
        values_bytes = load.fill([leader], nodes=100, stored_nodes=100, pods=12_000)["bytes"]
        for member in follower, late.start():
            wait_for_revision(member, revision(leader))
        yield "bytes to a follower for each byte of values", sent_bytes(leader, follower) / values_bytes
        yield "bytes to a member that catches up from the log", sent_bytes(leader, late) / values_bytes


def evict(path: Path) -> None:
    with path.open("rb") as file:
        os.fdatasync(file)
        os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)


def cache(path: Path) -> None:
    with path.open("rb", 0) as file:
        while file.read(1 << 20):
            pass


def add_learner(first: Member, second: Member) -> int:
    """Adds a member to the cluster of `first`, and returns its ID. Does not start it."""
    add = {"peerURLs": [second.peer_url], "isLearner": True}
    added = until(lambda: Client(first.port).call("cluster/member/add", **add), "the member is added")
    form_cluster([first, second])
    second.command.append("--initial-cluster-state=existing")
    return int(added["member"]["ID"])


def seconds_to_catch_up(first: Member, second: Member) -> float:
    """Starts a new member, and waits until it has the data of `first`."""
    with reserve_port() as placeholder:
        # A new member of etcd often serves its clients only after a timeout of 7 s, which is no part of the transfer.
        metrics = Client(placeholder.getsockname()[1])
        second.command.append(f"--listen-metrics-urls=http://{HOST}:{metrics.port}")
        wanted, began = revision(first), time.monotonic()
        second.start()

        def has_caught_up() -> bool:
            second.assert_running()
            with contextlib.suppress(RequestFailed):
                return metrics.metric("etcd_debugging_mvcc_current_revision") >= wanted
            return False

        until(has_caught_up, f"{second.name} has caught up", 0.1, TASK_SECONDS_MAX, tolerate=())
        return time.monotonic() - began


def large(root: Path, command: list[str], options: argparse.Namespace) -> Figures:
    """Adds a member to a store of pods, and starts the first one without its data file in the page cache."""
    with members_in(root, command, 2) as [first, second]:
        form_cluster([first])
        values_bytes = load.fill([first.run()], pods=int(options.gigabytes * 1e9 / load.POD_BYTES))["bytes"]
        path = data_file(first)
        # Every program sends its file from the page cache.
        cache(path)
        add_learner(first, second)
        before = first.cpu_seconds()
        yield "a new member, s", seconds_to_catch_up(first, second)
        yield "CPU time of both members for it, s", first.cpu_seconds() - before + second.cpu_seconds()
        yield "bytes to it for each byte of values", sent_bytes(first, second) / values_bytes

        second.kill()
        first.stop()
        evict(path)
        began = time.monotonic()
        first.start().wait_ready(first.is_ready, TASK_SECONDS_MAX)
        assert first.child
        yield "start after a clean stop, s", time.monotonic() - began
        counters = Path(f"/proc/{first.child.pid}/io").read_text().split()
        read_bytes = int(counters[counters.index("read_bytes:") + 1])
        yield "share of the data file that it reads", read_bytes / path.stat().st_size
