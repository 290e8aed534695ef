"""Runs the applications on a cluster while a script injects faults, and audits the keys that must expire."""

import asyncio
import contextlib
import itertools
import os
import random
import signal
import time
from collections import Counter, defaultdict
from time import monotonic
from typing import NamedTuple

import model
import uvloop
from applications import APPLICATIONS, EXPIRING, LOCKS, RATES, STATUS
from cluster import Cluster
from kit.client import Client, Record, RequestFailed, span
from kit.launcher import WAIT_SECONDS_MAX
from model import TTL, Entry
from user import BROKEN, User

SEED, IS_LONG = int(os.environ.get("APPLICATIONS_SEED", "0")), bool(os.environ.get("REVGATE_CI_LONG"))
OPERATIONS = int(os.environ.get("APPLICATIONS_OPERATIONS") or (250_000 if IS_LONG else 500))
AUDIT_SECONDS = 0.25
FAULTS = list(itertools.product(["kill", "pause"], ["leader", "follower"]))


class Size(NamedTuple):
    # The number of clients of each application.
    clients: dict[str, int]
    # The operations by which an application may be ahead of the slowest. This keeps the mix the same at all times.
    lead: int
    requests_per_cut: int
    # The seconds by which a key may outlive the promise of the manual, because the machine is busy.
    slack: float
    checks_speed: bool


SHORT = Size(dict.fromkeys(APPLICATIONS, 4) | {"election": 12}, 40, 300, 45, False)
LONG = Size(dict.fromkeys(APPLICATIONS, 30) | {"counter": 200, "election": 90, "queue": 20}, 1000, 2000, 3, True)


def entry_of(record: Record) -> Entry:
    if record.key.startswith(LOCKS):
        # The key of a waiter that has left can still get the lock, with a new TTL.
        return Entry(record.key, record.value.decode(), record.create_revision, record.create_revision, 2 * TTL)
    restarted = record.create_revision if record.key.startswith(RATES) else record.mod_revision
    return Entry(record.key, record.key, record.create_revision, restarted)


class Campaign:
    # True if the script must last until a socket has ended its key.
    AWAITS_CLOSE = True

    def __init__(self, cluster: Cluster, size: Size) -> None:
        self.cluster, self.size, self.seed = cluster, size, SEED
        self.random, self.serials = random.Random(SEED), itertools.count()
        self.findings = model.Findings()
        self.lifetimes = model.Lifetimes(self.findings, size.slack)
        self.applications, self.users = self.populate()
        self.operations = {user.application: 0 for user in self.users}
        self.statuses, self.events, self.samples = defaultdict(Counter), Counter(), []
        self.allowed, self.may_continue, self.is_ending = 2 * size.lead, asyncio.Event(), False
        self.term, self.keys, self.leases, self.audited = 0, [], set(), 0.0

    def populate(self) -> tuple[dict, list]:
        """Returns the applications by name, and their clients."""
        users = [User(self, name, number) for name, count in self.size.clients.items() for number in range(count)]
        return {name: kind() for name, kind in APPLICATIONS.items()}, users

    def store(self) -> Client:
        """Returns a client for the checks. May block."""
        return Client(random.choice(self.cluster.healthy()).port)

    def progress(self) -> int:
        return min(map(self.progress_of, self.operations))

    def progress_of(self, application: str) -> int:
        return self.operations[application]

    def count(self, application: str, status: object) -> None:
        self.statuses[application][status] += 1
        self.operations[application] += status != BROKEN
        if self.progress() >= self.allowed - self.size.lead:
            self.allowed += self.size.lead
            self.may_continue.set()
            self.may_continue.clear()

    async def until(self, condition, what: str) -> None:
        deadline = monotonic() + WAIT_SECONDS_MAX
        while not condition():
            assert monotonic() < deadline, f"timed out waiting until {what}"
            await asyncio.sleep(0.05)

    async def reach(self, operations: int) -> None:
        while (before := self.progress()) < operations:
            await self.until(lambda: self.progress() > before, "each application makes progress")

    async def inject(self, fault: str, role: str) -> None:
        leader, seconds = await self.cluster.leader(), self.random.uniform(0.5, TTL + 1)
        follower = self.random.choice([member for member in self.cluster.members if member is not leader])
        member = leader if role == "leader" else follower
        self.events[f"{fault} of a {role}"] += 1
        print(f"{time.strftime('%X')} {fault} of the {role} {member.name}", *self.samples[-1:], flush=True)
        if fault == "kill":
            await self.cluster.restart(member, signal.SIGKILL, seconds / 2)
        else:
            await self.cluster.pause(member, seconds)
            # The member now forwards the renewals that have waited in its sockets.
            self.lifetimes.restart_all(monotonic())

    async def serve(self, user: User) -> None:
        while not self.is_ending:
            if self.progress_of(user.application) < self.allowed:
                await self.applications[user.application].session(user)
            else:
                await self.may_continue.wait()
        user.disconnect()

    async def audit(self) -> None:
        store, sent = await asyncio.to_thread(self.store), monotonic()
        found = await asyncio.to_thread(store.call, "kv/range", **span(f"{EXPIRING}/"))
        if (term := int(found["header"]["raft_term"])) > self.term:
            self.term = term
            self.lifetimes.restart_all(monotonic())
        entries = [entry_of(Record.of(kv)) for kv in found.get("kvs", [])]
        for entry, lateness in self.lifetimes.audit(entries, sent, monotonic()).items():
            if not self.lifetimes.is_in_time(entry, lateness):
                # A dead key would block its lock, and with it the campaign.
                await asyncio.to_thread(store.delete, entry.key)
        self.keys, self.leases, self.audited = entries, await asyncio.to_thread(store.leases), sent
        totals = sum(self.operations.values()), self.cluster.cpu_seconds()
        self.samples.append(model.Sample(self.progress(), *totals, len(self.leases)))

    async def keep_auditing(self) -> None:
        while True:
            for member in self.cluster.healthy():
                member.assert_running()
            with contextlib.suppress(RequestFailed):
                await self.audit()
            await asyncio.sleep(AUDIT_SECONDS)

    async def next_audit(self) -> None:
        now = monotonic()
        await self.until(lambda: self.audited > now, "an audit succeeds")

    async def check_leftovers(self) -> None:
        """Waits until the keys have expired. Then no lease may be left, not even one with a long TTL."""
        await self.next_audit()
        await self.until(lambda: not self.keys, "all keys have expired")
        deadline = monotonic() + TTL + self.size.slack
        while self.leases and monotonic() < deadline:
            with contextlib.suppress(RequestFailed):
                await asyncio.to_thread(lambda: self.store().delete(STATUS))
            await self.next_audit()
        self.findings.require(not self.leases, "leases were left behind", f"{len(self.leases)} leases")

    async def play(self, script) -> None:
        async with asyncio.TaskGroup() as tasks:
            auditor = tasks.create_task(self.keep_auditing())
            clients = [tasks.create_task(self.serve(user)) for user in self.users]
            await script(self)
            if self.AWAITS_CLOSE:
                await self.until(lambda: self.events["key ended by a close"], "a close ends a key before its TTL")
            self.is_ending = True
            self.may_continue.set()
            await self.until(lambda: all(client.done() for client in clients), "all clients have ended")
            await self.check_leftovers()
            auditor.cancel()

    def check(self) -> None:
        for name, application in self.applications.items():
            application.check(self.findings, self.store())
            done = sum(self.statuses[name][status] for status in (200, 201, "held"))
            self.findings.require(done > self.operations[name] / 4, "most operations failed", name)

    def run(self, script) -> None:
        """Runs `script(campaign)` beside the applications, prints the figures, and fails if the model has findings."""
        began = monotonic()
        try:
            uvloop.run(self.play(script))
            self.check()
        finally:
            print(f"seed {self.seed}: {len(self.users)} clients, {monotonic() - began:.0f} s, {self.term} terms")
            print(f"the members used {self.samples[-1].cpu_seconds if self.samples else 0:.0f} s of CPU time")
            for name, statuses in self.statuses.items():
                print(f"{name}: {self.operations[name]} operations, by status {dict(statuses.most_common())}")
            print(f"events: {dict(sorted(self.events.items()))}")
            print(f"a key outlived its TTL by at most {self.lifetimes.lateness_max:.1f} s\n{self.findings}")
        assert not self.findings, str(self.findings)


async def run_round(campaign: Campaign, first: int, last: int, step: int = 50) -> None:
    """Injects each kind of fault once, while the applications go from the operation `first` to `last`.

    At least `step` operations follow each fault.
    """
    for number, fault in enumerate(campaign.random.sample(FAULTS, len(FAULTS))):
        await campaign.reach(max(first + (last - first) * (number + 0.5) / len(FAULTS), campaign.progress() + step))
        await campaign.inject(*fault)
    await campaign.reach(max(last, campaign.progress() + step))
