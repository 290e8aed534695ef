"""The six applications, through the public calls of the clients. Callers of all runtimes work on the same keys."""

import asyncio
from collections import defaultdict

import applications
import model
from applications import EXPIRING, JOBS, LOCKS, RATES, STATUS
from caller import Caller, Result
from kit.client import Client
from model import DONE, REFUSED, TTL, UNKNOWN

# Each runtime must show these events. A fault can spoil an attempt, so the callers try until they succeed.
LOST_RESPONSE, KEPT_LOCK, LOST_LOCK, KEPT_KEY, RESTORED_KEY, RELEASED_KEY, FOREIGN_KEY = EVENTS = (
    "lost response",
    "lock kept beyond its TTL",
    "lock lost in isolation",
    "key kept beyond its TTL",
    "key written again after isolation",
    "key ended by a release",
    "release of an overwritten key",
)
# A key without renewals has ended after this time, unless the machine is busy or the leader has changed.
BEYOND_TTL = TTL + 2 * model.EXPIRY_INTERVAL


async def wait_for_audit(caller: Caller, condition, what: str) -> None:
    """Waits until the names of the keys in the store meet a condition."""
    campaign = caller.campaign
    await campaign.next_audit()
    await campaign.until(lambda: condition({entry.key for entry in campaign.keys}), f"{what} in {caller.runtime}")


class Registry(applications.Application):
    """Services register with a TTL, and find each other with a mirror and with lists."""

    async def session(self, caller: Caller) -> None:
        folder = f"{EXPIRING}/registry/{caller.number}/"
        caller.mirror = caller.mirror or (await caller.call("mirror", folder)).result
        with caller.new_name(folder.rstrip("/")) as name:
            revision = await self.register(caller, name)
        if revision:
            await self.discover(caller, folder, revision)
        await caller.write("put", f"{STATUS}{caller.number}", ttl=3600)

    async def register(self, caller: Caller, name: str) -> int:
        """Returns the revision of the last successful write. Stops after a failure, which could still take effect."""
        revision = 0
        for _ in range(caller.random.randrange(1, 10)):
            if revision and caller.chance(3):
                # The key keeps its lease, or the audits find that it outlives its TTL.
                written = await caller.write("replace", name)
            else:
                condition = {"ifRevision": revision} if caller.chance(2) else {}
                written = await caller.write("put", name, ttl=TTL, **condition)
                if written.outcome == DONE:
                    caller.lifetimes.confirm(name, written.sent, written.received, written.result)
            if written.outcome != DONE:
                return revision
            revision = written.result
        if caller.chance(2):
            promised = caller.lifetimes.withdraw(name)
            deleted = await caller.call("delete", name, ifRevision=revision)
            is_denied = deleted.result is False or (deleted.outcome == REFUSED and deleted.code == "changed")
            caller.findings.require(
                not is_denied or deleted.received > promised, "a delete was denied", (name, deleted)
            )
        return revision

    async def discover(self, caller: Caller, folder: str, revision: int) -> None:
        views = caller.campaign.views[folder]
        if state := (await caller.call("follow", revision, on=caller.mirror)).result:
            keys = {key: (value, state["revisions"].get(key)) for key, value in state["keys"].items()}
            caller.findings.require(len(state["revisions"]) == len(keys), "a mirror has other revisions", state)
            views.append(model.View(state["revision"], keys))
        else:
            # An error has ended the mirror.
            caller.findings.require(False, "a mirror failed", caller.application)
        if listing := (await caller.call("list", folder)).result:
            keys = {entry["key"]: (entry["value"], entry["revision"]) for entry in listing["entries"]}
            caller.findings.require(listing["revision"] >= revision, "a list was out of date", (revision, listing))
            views.append(model.View(listing["revision"], keys))


class Counters(applications.Application):
    """`add` and `update` compete for each counter."""

    KEYS_PER_CALLER = 3

    def __init__(self) -> None:
        self.counters = {}

    async def session(self, caller: Caller) -> None:
        key = f"counters/{caller.number}/{caller.random.randrange(self.KEYS_PER_CALLER)}"
        counter = self.counters.setdefault(key, applications.Counter(key))
        amount, call = next(counter.amounts), caller.random.choice(["add", "increase"])
        added = await caller.call(call, key, amount)
        counter.outcomes[amount] = added.outcome
        if added.outcome == DONE:
            counter.sums[amount] = int(added.result if call == "add" else added.result["value"])

    def check(self, findings: model.Findings, store: Client) -> None:
        for counter in self.counters.values():
            counter.check(findings, store)


class Queue(applications.Queue):
    async def session(self, caller: Caller) -> None:
        listing = (await caller.call("list", JOBS)).result
        jobs = listing["entries"] if listing else []
        if jobs:
            job, amount = caller.random.choice(jobs), next(self.taken.amounts)
            steps = [{"delete": job["key"]}, {"add": self.taken.key, "value": amount}]
            taken = await caller.call("transaction", steps, [{"key": job["key"], "revision": job["revision"]}])
            self.takes.append((job["key"], taken.outcome))
            self.taken.outcomes[amount] = taken.outcome
            if taken.outcome == DONE:
                self.taken.sums[amount] = int(taken.result["results"][1]["value"])
        if len(jobs) < self.BACKLOG:
            name = f"{JOBS}{next(caller.campaign.serials)}"
            self.puts[name] = (await caller.write("put", name, ifRevision=0)).outcome


class Election(applications.Election):
    """One caller of each runtime competes for each lock."""

    WAIT_SECONDS = 60

    def __init__(self) -> None:
        super().__init__()
        # For each lock, the holders that have not begun to release it: their caller and their object, by revision.
        self.holders = defaultdict(dict)

    async def session(self, caller: Caller) -> None:
        lock = f"{LOCKS}/{caller.number}"
        with caller.new_name("holder") as name:
            wait = 1 if caller.chance(10) else self.WAIT_SECONDS
            if not (held := (await caller.call("lock", lock, holder=name, ttl=TTL, wait=wait)).result):
                return
            fence = (await caller.call("fence", on=held)).result
            self.holders[lock][fence["revision"]] = caller, held
            await self.check_former_holders(lock)
            await self.lead(caller, lock, name, held, fence)
            del self.holders[lock][fence["revision"]]
            await caller.call("release", on=held)

    async def check_former_holders(self, lock: str) -> None:
        holders = self.holders[lock]
        for revision, (caller, held) in sorted(holders.items())[:-1]:
            if revision in holders:
                is_told = (await caller.call("isLost", on=held)).result or revision not in holders
                caller.findings.require(is_told, f"a former holder in {caller.runtime} was not told", (lock, revision))

    async def lead(self, caller: Caller, lock: str, name: str, held: str, fence: dict) -> None:
        for _ in range(caller.random.randrange(1, 8)):
            await self.write(caller, lock, name, held, fence)
        if caller.relays and caller.tries(LOST_LOCK, 300):
            with caller.isolated():
                await wait_for_audit(caller, lambda keys: fence["key"] not in keys, "an isolated lock expires")
                is_told = (await caller.call("isLost", on=held)).result
                caller.findings.require(is_told, f"a former holder in {caller.runtime} was not told", fence)
            for _ in range(4):
                written = await self.write(caller, lock, name, held, fence)
                caller.findings.require(written.outcome != DONE, "a former holder wrote", (name, written))
            caller.achieve(LOST_LOCK)
        elif not caller.relays and caller.tries(KEPT_LOCK, 300):
            await asyncio.sleep(BEYOND_TTL)
            written = await self.write(caller, lock, name, held, fence)
            caller.achieve(KEPT_LOCK, written.outcome == DONE and not (await caller.call("isLost", on=held)).result)

    async def write(self, caller: Caller, lock: str, name: str, held: str, fence: dict) -> Result:
        if caller.chance(2):
            written = await caller.write("put", f"leaders/{lock}", on=held)
            revision, oldest = written.result, name
        else:
            steps = [{"put": f"leaders/{lock}", "value": name}, {"get": f"{lock}/"}]
            written = await caller.call("transaction", steps, on=held)
            if written.outcome == DONE:
                queue = sorted(written.result["results"][1]["keys"], key=lambda entry: entry["created"])
                revision, oldest = written.result["revision"], queue[0]["value"] if queue else None
        if written.outcome == DONE:
            self.writes[lock].append(model.FencedWrite(revision, fence["revision"], name, oldest))
        return written


class Limiter(applications.Limiter):
    """Each caller has its own key, because `add` returns no revision that would order the additions of several."""

    async def session(self, caller: Caller) -> None:
        key = f"{RATES}/{caller.runtime}/{caller.number}"
        added = await caller.call("add", key, 1, ttl=TTL)
        if added.outcome == DONE:
            self.hits[key].append(model.Hit(len(self.hits[key]), added.result, added.sent, added.received))
        elif added.outcome == UNKNOWN:
            self.unknown[key].append(added.sent)


class Presence(applications.Application):
    VISIT_TTL = 15

    async def session(self, caller: Caller) -> None:
        if caller.tries(RELEASED_KEY, 4):
            await self.visit(caller)
        with caller.new_name(f"{EXPIRING}/online") as name:
            if not (held := (await caller.call("hold", name, "here", ttl=TTL)).result):
                return
            await self.change_status(caller, name, held)
            if caller.relays and caller.tries(RESTORED_KEY, 100):
                await self.lose_network(caller, name)
            elif not caller.relays and caller.tries(KEPT_KEY, 100):
                await self.stay_idle(caller, name)
            await caller.call("release", on=held)

    async def change_status(self, caller: Caller, name: str, held: str) -> None:
        for status in map(str, range(caller.random.randrange(1, 10))):
            if (await caller.call("set", status, on=held)).outcome != DONE:
                return
        entry = (await caller.call("get", name)).result
        caller.findings.require(not entry or entry["value"] == status, "a held key has an old value", (status, entry))

    async def lose_network(self, caller: Caller, name: str) -> None:
        with caller.isolated():
            await wait_for_audit(caller, lambda keys: name not in keys, "an isolated key expires")
        await wait_for_audit(caller, lambda keys: name in keys, "a held key is written again")
        caller.achieve(RESTORED_KEY)

    async def stay_idle(self, caller: Caller, name: str) -> None:
        before = (await caller.call("get", name)).result
        await asyncio.sleep(BEYOND_TTL)
        after = (await caller.call("get", name)).result
        caller.achieve(KEPT_KEY, bool(before and after) and before["created"] == after["created"])

    async def visit(self, caller: Caller) -> None:
        """Holds a key with a TTL so long that its release, and not its expiry, decides what a read finds."""
        name = f"{STATUS}visitors/{next(caller.campaign.serials)}"
        if not (held := await caller.call("hold", name, "here", ttl=self.VISIT_TTL)).result:
            return
        takeover = await caller.write("put", name) if caller.tries(FOREIGN_KEY, 2) else None
        await caller.call("release", on=held.result)
        if (found := await caller.call("get", name)).outcome != DONE:
            return
        if not takeover:
            # A fault can interrupt the delete, so the campaign only requires that some keys end before their TTL.
            caller.achieve(RELEASED_KEY, not found.result and found.received < held.sent + self.VISIT_TTL)
        elif takeover.outcome == DONE:
            is_kept = found.result and found.result["value"] != "here"
            caller.findings.require(is_kept, "a held key displaced the write of another client", (name, found))
            caller.achieve(FOREIGN_KEY)


APPLICATIONS = dict(
    zip(applications.APPLICATIONS, (Registry, Counters, Queue, Election, Limiter, Presence), strict=True)
)
