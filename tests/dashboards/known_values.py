"""Compares panels of the dashboard with values that the test knows without metrics.

    known_values.py REVGATE DIRECTORY      also saves the /metrics of each member as DIRECTORY/*.metrics

One Prometheus scrapes itself, a single member in the namespace `one`, and a cluster in the namespace `three`. Both
have the same job and use the same names for instances, like two releases of the chart with the same name.
"""

import contextlib
import os
import re
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from pathlib import Path

from kit.client import Client, fetch, put_op, until
from kit.launcher import HOST, WAIT_SECONDS_MAX, Member, form_cluster, start_all
from kit.relay import Relay
from view import HOUR, POLL_SECONDS, Prometheus, View

SLOW_DISK_SOURCE = Path(__file__).parents[1] / "it" / "cluster" / "slow_disk.c"
# The bucket for this delay begins at 256 ms.
SYNC_DELAY_MILLISECONDS, SYNC_SECONDS_MIN = 300, 0.256
SLOW_SYNCS = 4
STALL_SECONDS_MIN = 2
PUTS, TRANSACTIONS, DELETES, LEASES = 60, 12, 9, 6
MISSED_ENTRIES = 50
# Prometheus extrapolates a rate beyond the first and the last sample. The error shrinks with each scrape.
RATE_ERROR_MAX = 0.15


class Node(Member):
    """A member whose disk can be slowed down, and whose peers reach it through a relay."""

    def __init__(self, command: list[str], work: Path, namespace: str, number: int) -> None:
        (work / namespace).mkdir(exist_ok=True)
        super().__init__(command, work / namespace / f"kv-{number}")
        self.namespace, self.legend = namespace, f"{namespace} {self.name}"
        self.client, self.relay = Client(self.port), Relay(self.peer_port)
        self.peer_url = self.relay.url
        self.delay_file = self.data_dir.with_suffix(".delay")
        self.env |= {"LD_PRELOAD": str(work / "slow_disk.so"), "SLOW_DISK": str(self.delay_file)}
        self.env["HELD_TRUNCATION"] = str(work / "never")

    def status(self, field: str) -> int:
        return int(self.client.call("maintenance/status")[field])

    def file_bytes(self) -> int:
        return (self.data_dir / "member" / "snap" / "db").stat().st_size

    def put_and_sync(self) -> None:
        """Writes a key, and waits for a sync. A follower can respond before its own sync."""
        count = "etcd_disk_wal_fsync_duration_seconds_count"
        before = self.client.metric(count)
        self.client.put("first")
        until(lambda: self.client.metric(count) > before, "the member has synced its log", POLL_SECONDS)

    def sync_seconds_max(self) -> float:
        """Returns the upper bound of the bucket with the slowest sync."""
        text = fetch(f"{self.url}/metrics").decode()
        buckets = re.findall(r'^etcd_disk_wal_fsync_duration_seconds_bucket\{le="(.*)"\} (\d+)$', text, re.MULTILINE)
        return next(float(bound) for bound, count in buckets if count == buckets[-1][1])

    @contextlib.contextmanager
    def slow_disk(self, milliseconds: int) -> Iterator[None]:
        self.delay_file.touch()
        os.truncate(self.delay_file, milliseconds)
        yield
        self.delay_file.unlink()

    def stalled_disk(self) -> contextlib.AbstractContextManager[None]:
        return self.slow_disk(HOUR * 1000)

    @contextlib.contextmanager
    def paused(self) -> Iterator[None]:
        assert self.child
        self.child.send_signal(signal.SIGSTOP)
        yield
        self.child.send_signal(signal.SIGCONT)

    @contextlib.contextmanager
    def cut_off(self) -> Iterator[None]:
        self.relay.cut()
        yield
        self.relay.mend()

    def close(self) -> None:
        super().close()
        self.relay.close()


class Comparison:
    def __init__(self, prometheus: Prometheus, single: Node, cluster: list[Node]) -> None:
        self.prometheus, self.single, self.cluster, self.nodes = prometheus, single, cluster, [single, *cluster]
        self.one, self.three = (View(prometheus, {"namespace": name}) for name in ("one", "three"))
        self.all = View(prometheus, {})
        self.failures = 0

    def expect(self, what: str, shown: Callable[[], float], bounds: Callable[[], tuple[float, float]]) -> None:
        """Waits until a value is within its bounds. After a failure, the remaining checks wait only briefly."""
        deadline = time.monotonic() + (2 if self.failures else WAIT_SECONDS_MAX)
        while True:
            value, (low, high) = shown(), bounds()
            if (holds := low <= value <= high) or time.monotonic() > deadline:
                break
            time.sleep(POLL_SECONDS)
        self.failures += not holds
        print(f"{'ok' if holds else 'failed'}: {what} is {value:.10g}, expected {low:.10g} to {high:.10g}", flush=True)

    def expect_line(self, view: View, title: str, name: str, low: float, high: float | None = None) -> None:
        bounds = (low, low if high is None else high)
        self.expect(f"{title} [{name}] for {view.choice}", lambda: view.value(title, name), lambda: bounds)

    def expect_total(self, title: str, name: str, count: int) -> None:
        """Checks a rate in each cluster, and in both together. Each cluster has had `count` events."""
        for view, total in (self.one, count), (self.three, count), (self.all, 2 * count):
            self.expect(
                f"total of {title} [{name}] for {view.choice}",
                lambda view=view: round(view.total(title, name), 6),
                lambda total=total: (total, total * (1 + RATE_ERROR_MAX)),
            )

    def wait_for_scrapes(self) -> None:
        self.prometheus.wait_for_scrapes(len(self.nodes) + 1)

    def leader_and_follower(self) -> tuple[Node, Node]:
        leader = until(lambda: next((node for node in self.cluster if node.client.is_leader()), None), "one leads")
        return leader, next(node for node in self.cluster if node is not leader)

    def wait_for_follower(self, leader: Node, follower: Node) -> int:
        """Returns a log index that the follower has applied and synced, as Prometheus knows."""
        index = leader.status("raftIndex")
        until(lambda: follower.status("raftAppliedIndex") >= index, "the follower has caught up")
        self.wait_for_scrapes()
        until(lambda: not self.prometheus.query("revgate_follower_lag_entries > 0"), "the followers have synced")
        return index

    def run(self) -> None:
        # A rate needs a sample from before the events, and a series with labels appears with its first event.
        for node in self.nodes:
            node.client.put("first")
        self.wait_for_scrapes()
        self.check_members()
        self.check_writes()
        self.check_sync_latency()
        self.check_sizes()
        self.check_legends()
        self.check_lag(Node.paused, members_down=1)
        self.check_lag(Node.cut_off, members_down=0)
        self.check_lag(Node.stalled_disk, members_down=0)
        self.check_stalled_disk()

    def check_members(self) -> None:
        for view, members in (self.one, 1), (self.three, 3), (self.all, 4):
            self.expect_line(view, "Members up", "", members)
            self.expect_line(view, "Members down", "", 0)
            self.expect_line(view, "Leader", "", 1)
            self.expect_line(view, "Largest lag", "", 0)

    def check_writes(self) -> None:
        for nodes in [self.single] * 3, self.cluster:
            for number in range(PUTS):
                nodes[number % 3].client.put(f"keys/{number}", bytes(20_000))
            for number in range(TRANSACTIONS):
                nodes[number % 3].client.txn(put_op("pair/a"), put_op("pair/b"))
            for number in range(DELETES):
                nodes[number % 3].client.delete(f"keys/{number}")
            for number in range(LEASES):
                lease = nodes[number % 3].client.grant()
                nodes[number % 3].client.renew(lease)
                nodes[number % 3].client.call("lease/revoke", ID=lease)
        self.expect_total("Writes applied", "put", PUTS + 2 * TRANSACTIONS)
        self.expect_total("Writes applied", "delete", DELETES)
        self.expect_total("Writes applied", "txn", TRANSACTIONS)
        self.expect_total("Requests by method", "Put", PUTS)
        for event in "granted", "renewed", "revoked":
            self.expect_total("Leases", event, LEASES)

    def check_sync_latency(self) -> None:
        """Slows down more than 1 % of the syncs of the single member, and of one follower."""
        _, follower = self.leader_and_follower()
        for node in self.single, follower:
            with node.slow_disk(SYNC_DELAY_MILLISECONDS):
                for _ in range(SLOW_SYNCS):
                    node.put_and_sync()
        for node in self.nodes:
            low = SYNC_SECONDS_MIN if node in (self.single, follower) else 0
            self.expect(
                f"sync latency of {node.legend}",
                lambda node=node: self.all.value("Disk latency p99", f"{node.legend} sync"),
                lambda node=node, low=low: (low, node.sync_seconds_max()),
            )

    def check_sizes(self) -> None:
        for node in self.nodes:
            for line, known in ("size", node.file_bytes), ("in use", lambda node=node: node.status("dbSizeInUse")):
                self.expect(
                    f"Data file [{node.legend} {line}]",
                    lambda node=node, line=line: self.all.value("Data file", f"{node.legend} {line}"),
                    lambda known=known: (known(), known()),
                )
            self.expect_line(self.all, "Keys", node.legend, len(node.client.records(keys_only=True)))
        for view, clusters in (self.one, 1), (self.three, 1), (self.all, 2):
            self.expect_line(view, "Keys by prefix", "keys/", clusters * (PUTS - DELETES))

    def check_legends(self) -> None:
        """Checks that each line of each panel has its own name, and that no line belongs to another program."""
        faults = []
        for title in self.all.panels:
            names = [name for name, _ in self.all.lines(title)]
            if len(set(names)) < len(names) or any(HOST in name for name in names):
                faults.append(title)
        self.expect(f"panels with ambiguous or foreign lines {faults}: count", lambda: len(faults), lambda: (0, 0))

    def check_stalled_disk(self) -> None:
        """Checks a sync that does not end, and therefore is in no histogram."""
        leader, follower = self.leader_and_follower()
        before = self.wait_for_follower(leader, follower)
        slowest, began = follower.sync_seconds_max(), time.monotonic()
        with follower.stalled_disk():
            leader.client.put("first")
            self.expect(
                "the age of a stalled sync",
                lambda: self.all.value("Disk latency p99", f"{follower.legend} sync"),
                lambda: (STALL_SECONDS_MIN, time.monotonic() - began + slowest),
            )
            self.expect(
                "the number of entries that are not synced",
                lambda: self.all.value("Lag by cause", f"{follower.legend} not synced"),
                lambda: (1, leader.status("raftIndex") - before),
            )

    def check_lag(self, trouble: Callable[[Node], contextlib.AbstractContextManager[None]], members_down: int) -> None:
        leader, follower = self.leader_and_follower()
        before = self.wait_for_follower(leader, follower)
        with trouble(follower):
            for _ in range(MISSED_ENTRIES):
                leader.client.put("first")
            alone = View(self.prometheus, {"namespace": "three", "instance": follower.name})
            for view in self.all, alone:
                for title, name in ("Apply lag by member", follower.legend), ("Largest lag", ""):
                    self.expect(
                        f"{title} [{name}] for {view.choice} with {trouble.__name__}",
                        lambda view=view, title=title, name=name: view.value(title, name),
                        # Members also write entries of their own.
                        lambda: (MISSED_ENTRIES, leader.status("raftIndex") - before),
                    )
            self.expect_line(self.all, "Members down", "", members_down)
            for node in self.single, leader:
                self.expect_line(self.all, "Apply lag by member", node.legend, 0)
            quiet_since = time.monotonic()
            self.prometheus.wait_for_scrapes(len(self.nodes) + 1 - members_down)
        self.expect_line(self.all, "Apply lag by member", follower.legend, 0)
        self.wait_for_scrapes()
        self.expect(
            "the rate of puts while the follower caught up",
            lambda: self.three.value("Writes applied", "put", time.monotonic() - quiet_since),
            lambda: (0, 0),
        )


def main(revgate: str, work: Path) -> bool:
    subprocess.run(["cc", "-shared", "-fPIC", "-o", work / "slow_disk.so", SLOW_DISK_SOURCE], check=True)
    with contextlib.ExitStack() as stack:
        single = Node([revgate, "serve", "--metrics=basic"], work, "one", 0)
        # The long timeout keeps the leader in place on a busy machine.
        command = [revgate, "serve", "--metrics=extensive", "--election-timeout=3000"]
        cluster = [Node(command, work, "three", number) for number in range(3)]
        nodes = [single, *cluster]
        labels = {f"{HOST}:{node.port}": {"namespace": node.namespace, "instance": node.name} for node in nodes}
        prometheus = Prometheus(work, labels)
        for process in prometheus, *nodes:
            stack.callback(process.close)
        prometheus.start()
        form_cluster([single])
        form_cluster(cluster)
        start_all(nodes)
        comparison = Comparison(prometheus, single, cluster)
        comparison.run()
        for node in nodes:
            (work / f"{node.namespace}-{node.name}.metrics").write_bytes(fetch(f"{node.url}/metrics"))
    return not comparison.failures


if __name__ == "__main__":
    if len(sys.argv) != 3:
        raise SystemExit(__doc__)
    # The suite ends this script with SIGTERM if it is interrupted. The servers must end too.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    sys.exit(not main(sys.argv[1], Path(sys.argv[2])))
