"""The rows of `benches/run kubernetes_path`, and the servers that they share."""

import contextlib
import functools
import json
import os
import random
import socket
import statistics
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager
from pathlib import Path
from typing import NamedTuple

from control_plane import limits, load
from disks import volume
from disks.stores import Load, Server, servers, start
from disks.volume import Volume
from grpc.servers import Certificates, running_members
from infrastructure.cloud_volume import unlimited
from infrastructure.delay_proxy import DelayProxy
from kit.client import Client, until
from kit.launcher import HOST, Member, Unavailable, form_cluster
from large_store.members import data_file

ROUND_TRIP_SECONDS = 0.002
PROBES = 200
# These values fill the segments of the log that are smaller than the others, and those that the log keeps.
WARM_UP_BYTES = 600_000_000
FIRST_FULL_SEGMENT = 3
KEYS, UPDATES, VALUE_BYTES = 20_000, 5_000, 2_100
# Longer than the interval between the commits of the data file.
QUIET_SECONDS = 1.5


class Program(NamedTuple):
    path: str
    is_etcd: bool

    def command(self) -> list[str]:
        return [self.path, *([] if self.is_etcd else ["serve"]), *load.FLAGS]


class Row(NamedTuple):
    """`is_cost` is true if a lower figure is better."""

    name: str
    title: str
    is_cost: bool = False


class Run(NamedTuple):
    """The selected rows of a setup, and the sizes of their loads."""

    root: Path
    rows: Sequence[Row]
    seconds: int
    gigabytes: float


Figures = Iterator[tuple[Row, float]]
Measurement = Callable[[], Figures]


class Setup(NamedTuple):
    """`prepare` does the work that all rounds of a program share, and yields the function for one round."""

    rows: Sequence[Row]
    prepare: Callable[[Program, Run], AbstractContextManager[Measurement]]


def unprepared(rows: Sequence[Row], measure: Callable[[Program, Run], Figures]) -> Setup:
    """Returns a setup whose rounds share nothing."""
    return Setup(rows, lambda program, run: contextlib.nullcontext(functools.partial(measure, program, run)))


class Writers(NamedTuple):
    """A load of puts. `targets` selects from the members, of which the leader is the first."""

    clients: int
    value_bytes: int
    targets: slice


AT_LEADER, AT_FOLLOWER = Writers(1, 256, slice(0, 1)), Writers(1, 256, slice(1, 2))
MANY = Writers(64, 4_096, slice(None))


def wait_for_highest_level(program: Program, members: Sequence[Member], tls: Certificates | None = None) -> None:
    """A new cluster of revgate begins at the lowest feature level."""

    def is_at_highest_level(member: Member) -> bool:
        command = [program.path, "status", "--json", f"--endpoint={member.url}", *(tls.tool_flags if tls else [])]
        # The exit code also reports warnings, such as a slow disk.
        status = subprocess.run(command, capture_output=True, env=member.env).stdout
        return not json.loads(status)["upgrade"]["is_held"]

    if not program.is_etcd:
        incomplete = (ValueError, KeyError, TypeError)
        until(lambda: all(map(is_at_highest_level, members)), "the feature level has risen", tolerate=incomplete)


def puts_a_second(members: Sequence[Member], writers: Writers, seconds: int, tls: Certificates | None = None) -> float:
    options = {"writers": writers.clients, "value_bytes": writers.value_bytes, "encrypted": True}
    with load.running(members[writers.targets], seconds, **options, **(tls.client_files if tls else {})) as report:
        pass
    if report["failures"]:
        raise Unavailable(f"puts have failed: {report}")
    return float(report["writes"] / report["seconds"])


def three_members(loads: dict[Row, Writers], has_tls: bool, round_trip_seconds: float = 0) -> Setup:
    """Returns a setup with a new cluster for each round."""
    if has_tls:
        loads = {Row(f"{row.name}-tls", f"{row.title}, with TLS"): writers for row, writers in loads.items()}

    def measure(program: Program, run: Run) -> Figures:
        tls = Certificates(tempfile.mkdtemp(dir=run.root)) if has_tls else None
        with running_members(program.command(), 3, tls, round_trip_seconds) as members:
            wait_for_highest_level(program, members, tls)
            for row in run.rows:
                yield row, puts_a_second(members, loads[row], run.seconds, tls)

    return unprepared(list(loads), measure)


def proxy_round_trip_seconds() -> float:
    """Returns the median time in which one byte passes the proxy between members, and returns."""
    with contextlib.ExitStack() as stack:
        listener = stack.enter_context(socket.create_server((HOST, 0)))
        proxy = stack.enter_context(contextlib.closing(DelayProxy(listener.getsockname()[1], ROUND_TRIP_SECONDS)))
        near = stack.enter_context(socket.create_connection((HOST, proxy.port)))
        far = stack.enter_context(listener.accept()[0])

        def round_trip() -> float:
            began = time.monotonic()
            near.sendall(b".")
            far.sendall(far.recv(1))
            near.recv(1)
            return time.monotonic() - began

        return statistics.median(round_trip() for _ in range(PROBES))


@contextlib.contextmanager
def on_volume(program: Program, root: Path) -> Iterator[Server]:
    with servers([program.command()], lambda: Volume(root)) as members:
        start(members)
        wait_for_highest_level(program, members)
        yield members[0]


def oldest_segment(member: Member) -> int:
    return min(int(path.name.partition("-")[0], 16) for path in member.data_dir.glob("member/wal/*.wal"))


@contextlib.contextmanager
def slow_volume(program: Program, run: Run) -> Iterator[Measurement]:
    """Prepares one member whose log is in its steady state: it has purged a segment of the full size."""
    with on_volume(program, run.root) as member:

        def is_steady_after_puts() -> bool:
            puts_a_second([member], MANY, run.seconds)
            # etcd removes its segments on a timer, and prepares each new one in the same way.
            return program.is_etcd or oldest_segment(member) > FIRST_FULL_SEGMENT

        def measure() -> Figures:
            yield VOLUME, puts_a_second([member], MANY, 2 * run.seconds)

        with unlimited([member], "500"):
            load.fill([member], pods=WARM_UP_BYTES // load.POD_BYTES, encrypted=True)
            until(is_steady_after_puts, "the log has purged segments", seconds=limits.TASK_SECONDS_MAX, tolerate=())
        yield measure


def enter_private_network() -> None:
    """Gives this process a loopback interface of its own, which `gigabit` may limit. Call this before any thread."""
    os.unshare(os.CLONE_NEWNET)
    volume.run("ip", "link", "set", "lo", "up")


@contextlib.contextmanager
def gigabit() -> Iterator[None]:
    """Limits the loopback interface in the kernel. A proxy would take CPU time from the members."""
    volume.run(*"tc qdisc add dev lo root tbf rate 1gbit burst 1mb latency 50ms".split())
    try:
        yield
    finally:
        volume.run(*"tc qdisc delete dev lo root".split())


@contextlib.contextmanager
def new_member(program: Program, run: Run) -> Iterator[Measurement]:
    """Prepares one member with pods. Each round adds another member, and removes it again."""
    work = Path(tempfile.mkdtemp(dir=run.root))
    with limits.members_in(work, program.command(), 1) as [first]:

        def seconds_to_add(link: AbstractContextManager[None]) -> float:
            with limits.members_in(work, program.command(), 1, first_number=1) as [second]:
                limits.cache(data_file(first))
                member_id = limits.add_learner(first, second)
                with link:
                    seconds = limits.seconds_to_catch_up(first, second)
            until(lambda: Client(first.port).call("cluster/member/remove", ID=member_id), "the member is removed")
            return seconds

        def measure() -> Figures:
            for row in run.rows:
                yield row, seconds_to_add(gigabit() if row is JOIN_GIGABIT else contextlib.nullcontext())

        form_cluster([first])
        wait_for_highest_level(program, [first.run()])
        load.fill([first], pods=int(run.gigabytes * 1e9 / load.POD_BYTES))
        # After a start, the log lacks the old entries, so that a new member gets a snapshot in any case.
        first.stop()
        first.run()
        yield measure


def bytes_written_until_quiet(member: Server) -> int:
    """Waits until the member has stopped writing, and returns all bytes that its volume has received."""

    def final_count() -> int:
        before = member.volume.counts()["written"]
        time.sleep(QUIET_SECONDS)
        return before if member.volume.counts()["written"] == before else 0

    return until(final_count, "the member has stopped writing")


def put_all(member: Server, total: int, key: Callable[[int], str]) -> None:
    if (done := len(Load(member, VALUE_BYTES, clients=64, total=total, key=key).finish().done)) < total:
        raise member.failure(f"has acknowledged only {done} of {total} puts")


def medium_values(program: Program, run: Run) -> Figures:
    """Stores values of which two do not fit into a page. The compaction removes a few from most leaves."""
    with on_volume(program, run.root) as member:
        put_all(member, KEYS, "k/{}".format)
        bytes_written_until_quiet(member)
        if FILE in run.rows:
            yield FILE, int(member.call("maintenance/status")["dbSizeInUse"]) / (KEYS * VALUE_BYTES)
        if COMPACTION_TIME in run.rows:
            updated = random.Random(1).sample(range(KEYS), UPDATES)
            put_all(member, UPDATES, lambda number: f"k/{updated[number]}")
            before = bytes_written_until_quiet(member)
            member.volume.set_speed("3000")
            began = time.monotonic()
            member.compact_all()
            yield COMPACTION_TIME, time.monotonic() - began
            member.volume.set_speed("free")
            yield COMPACTION_BYTES, (bytes_written_until_quiet(member) - before) / 1e6


DISTANT = {Row("distant", "puts a second: one writer through a follower, 2 ms between members"): AT_FOLLOWER}
NEAR = {
    Row("leader", "puts a second: one writer at the leader of three members"): AT_LEADER,
    Row("follower", "puts a second: one writer through a follower"): AT_FOLLOWER,
    Row("writers", "puts a second: 64 writers of 4 KB, three members"): MANY,
}
VOLUME = Row("volume", "puts a second: 64 writers of 4 KB on 500 IOPS")
JOIN = Row("join", "seconds to add a member, over loopback", is_cost=True)
JOIN_GIGABIT = Row("join-gigabit", "seconds to add a member, at 1 Gbit/s", is_cost=True)
FILE = Row("file", "used bytes of the data file for each byte of values of 2.1 KB", is_cost=True)
COMPACTION_TIME = Row("compaction", "seconds to compact 5,000 of 25,000 such values on 3,000 IOPS", is_cost=True)
COMPACTION_BYTES = Row("compaction", "MB that the volume receives for it", is_cost=True)

SETUPS = [
    three_members(DISTANT, has_tls=False, round_trip_seconds=ROUND_TRIP_SECONDS),
    three_members(NEAR, has_tls=False),
    three_members(DISTANT, has_tls=True, round_trip_seconds=ROUND_TRIP_SECONDS),
    three_members(NEAR, has_tls=True),
    Setup([VOLUME], slow_volume),
    Setup([JOIN, JOIN_GIGABIT], new_member),
    unprepared([FILE, COMPACTION_TIME, COMPACTION_BYTES], medium_values),
]
