"""The six applications. Each client repeats `session`, and `check` gives the outcomes to the model at the end."""

import itertools
import json
from collections import defaultdict
from time import monotonic

import model
from kit.client import Client
from model import DONE, TTL, UNKNOWN
from user import Hold, User, claim_of

# The folder of all keys that must expire.
EXPIRING = "expiring"
LOCKS, RATES = f"{EXPIRING}/locks", f"{EXPIRING}/rates"
STATUS, JOBS = "status/", "jobs/"
ATTEMPTS = 5


async def keep_registered(user: User, name: str) -> None:
    """Writes and renews a key for a while. Stops after a failed write, which could still take effect."""
    exists = False
    for _ in range(user.random.randrange(1, 60)):
        if exists and user.chance(2):
            reply = await user.request("POST", f"/kv/{name}?renew", refusals=(404,))
            if reply.outcome == DONE:
                user.lifetimes.confirm(name, reply.sent, reply.received)
            elif reply.status == 404:
                user.lifetimes.missing(name, reply.sent, reply.received, reply.body)
                exists = False
            continue
        if user.chance(3):
            reply = await user.transact([{"put": name, "value": "up", "ttl": TTL}])
        else:
            reply = await user.request("PUT", f"/kv/{name}?ttl={TTL}", "up")
        if reply.outcome != DONE:
            return
        exists = True
        user.lifetimes.confirm(name, reply.sent, reply.received, reply.json()["revision"])


class Application:
    def check(self, findings: model.Findings, store: Client) -> None:
        """Does nothing for the applications that the audits check."""


class Registry(Application):
    async def session(self, user: User) -> None:
        with user.new_name(f"{EXPIRING}/registry") as name:
            await keep_registered(user, name)
        for _ in range(10):
            await user.request("PUT", f"/kv/{STATUS}{user.number}?ttl=1h", "up")


class Counter(Application):
    def __init__(self, key: str = "counter") -> None:
        self.key, self.amounts, self.outcomes, self.sums = key, itertools.count(1), {}, {}

    async def session(self, user: User) -> None:
        amount = next(self.amounts)
        reply = await user.request("POST", f"/kv/{self.key}?add={amount}")
        self.outcomes[amount] = reply.outcome
        if reply.outcome == DONE:
            self.sums[amount] = int(reply.body)

    def check(self, findings: model.Findings, store: Client) -> None:
        history, query = [], "?history" if store.get(self.key) else None
        while query:
            page = json.loads(store.request("GET", f"/kv/{self.key}{query}"))
            history += [int(entry["value"]) for entry in page["history"]]
            query = page.get("next")
        model.check_counter(findings, self.outcomes, self.sums, history[::-1])


class Queue(Application):
    BACKLOG = 20

    def __init__(self) -> None:
        self.puts, self.takes, self.taken = {}, [], Counter("taken")

    async def session(self, user: User) -> None:
        has_jobs = {"key": JOBS, "exists": True}
        listing = await user.transact([{"get": JOBS}], [has_jobs])
        jobs = listing.json()["results"][0]["keys"] if listing.outcome == DONE else []
        if jobs:
            job, amount = user.random.choice(jobs), next(self.taken.amounts)
            steps = [{"delete": job["key"]}, {"add": self.taken.key, "value": amount}]
            reply = await user.transact(steps, [has_jobs, {"key": job["key"], "revision": job["revision"]}])
            self.takes.append((job["key"], reply.outcome))
            self.taken.outcomes[amount] = reply.outcome
            if reply.outcome == DONE:
                self.taken.sums[amount] = int(reply.json()["results"][1]["value"])
        if len(jobs) < self.BACKLOG:
            name = f"{JOBS}{next(user.campaign.serials)}"
            self.puts[name] = (await user.request("PUT", f"/kv/{name}", "work")).outcome

    def check(self, findings: model.Findings, store: Client) -> None:
        model.check_jobs(findings, self.puts, self.takes, store.request("GET", f"/kv/{JOBS}?as=keys").decode().split())
        self.taken.check(findings, store)


class Election(Application):
    CLIENTS_PER_LOCK = 3

    def __init__(self) -> None:
        self.writes = defaultdict(list)

    async def session(self, user: User) -> None:
        lock = f"{LOCKS}/{user.number // self.CLIENTS_PER_LOCK}"
        with user.new_name("holder") as name:
            lead = self.lead_by_socket if user.chance(3) else self.lead_by_requests
            await lead(user, lock, name)

    async def lead_by_requests(self, user: User, lock: str, name: str) -> None:
        if not (fence := await self.acquire(user, lock, name)):
            return
        if user.rarely("repeated claim", 10):
            if not (fence := self.continued(user, name, fence, await self.acquire(user, lock, name))):
                return
        await self.work(user, lock, name, fence)
        if user.rarely("abandoned lock", 500):
            return
        user.lifetimes.withdraw(name)
        await user.request("DELETE", f"/lock/{lock}", header=f"If-Match: {fence['revision']}", refusals=(412,))
        if user.rarely("write of a former holder", 10):
            await self.write(user, lock, name, fence)

    async def acquire(self, user: User, lock: str, name: str) -> dict | None:
        for _ in range(ATTEMPTS):
            # The key of a waiter can expire while its member is paused, and a cut request can overtake its repetition.
            path = f"/lock/{lock}?ttl={TTL}&wait=600&claim={claim_of(name)}"
            reply = await user.request("PUT", path, name, refusals=(400, 404, 409))
            if reply.outcome == DONE:
                fence = {field: reply.json()[field] for field in ("key", "revision")}
                user.lifetimes.confirm(name, reply.sent, reply.received, fence["revision"])
                return fence
        return None

    async def lead_by_socket(self, user: User, lock: str, name: str) -> None:
        if not (hold := await open_hold(user, f"/lock/{lock}", name)):
            return
        fence = {"key": hold.key, "revision": hold.revision}
        if user.rarely("continued lock", 10):
            hold.cut()
            if not (hold := await open_hold(user, f"/lock/{lock}", name)):
                return
            fence = self.continued(user, name, fence, {"key": hold.key, "revision": hold.revision})
        await self.work(user, lock, name, fence)
        if user.rarely("silent holder", 500):
            return hold.fall_silent()
        user.lifetimes.withdraw(name)
        await hold.socket.close()

    def continued(self, user: User, name: str, before: dict, after: dict | None) -> dict | None:
        """Checks that a claim has kept its lock, unless the TTL has passed. Returns `after`."""
        promise = user.lifetimes.promises.get(name)
        if after and promise and promise.revision == before["revision"]:
            user.findings.require(after == before, "a claim did not keep its lock", (before, after))
        return after

    async def work(self, user: User, lock: str, name: str, fence: dict) -> None:
        for _ in range(user.random.randrange(1, 8)):
            await self.write(user, lock, name, fence)

    async def write(self, user: User, lock: str, name: str, fence: dict) -> None:
        reply = await user.transact([{"put": f"leaders/{lock}", "value": name}, {"get": f"{lock}/"}], [fence])
        if reply.status == 412:
            user.lifetimes.missing(name, reply.sent, reply.received, reply.body)
        elif reply.outcome == DONE:
            result = reply.json()
            oldest = min(result["results"][1]["keys"], key=lambda entry: entry["created"], default={})
            self.writes[lock].append(
                model.FencedWrite(result["revision"], fence["revision"], name, oldest.get("value"))
            )

    def check(self, findings: model.Findings, store: Client) -> None:
        for writes in self.writes.values():
            model.check_holders(findings, writes)


class Limiter(Application):
    KEYS = 8

    def __init__(self) -> None:
        self.hits, self.unknown = defaultdict(list), defaultdict(list)

    async def session(self, user: User) -> None:
        key, count = f"{RATES}/{user.random.randrange(self.KEYS)}", None
        if user.chance(3):
            reply = await user.transact([{"add": key, "value": 1, "ttl": TTL}])
            if reply.outcome == DONE:
                [entry] = reply.json()["results"]
                count, reply = int(entry["value"]), reply._replace(etag=entry["revision"])
        else:
            reply = await user.request("POST", f"/kv/{key}?add=1&ttl={TTL}")
        if reply.outcome == DONE:
            self.hits[key].append(model.Hit(reply.etag, count or int(reply.body), reply.sent, reply.received))
        elif reply.outcome == UNKNOWN:
            self.unknown[key].append(reply.sent)

    def check(self, findings: model.Findings, store: Client) -> None:
        for key, hits in self.hits.items():
            model.check_windows(findings, hits, self.unknown[key])


class Presence(Application):
    async def session(self, user: User) -> None:
        with user.new_name(f"{EXPIRING}/online") as name:
            await self.stay_online(user, name)

    async def stay_online(self, user: User, name: str) -> None:
        path = f"/kv/{name}"
        hold = await open_hold(user, path, name)
        for number in range(user.random.randrange(60)):
            if not hold:
                return
            if not await hold.write(str(number)):
                hold = await open_hold(user, path, name)
            elif user.rarely("continued key", 200):
                hold.cut()
                hold = await open_hold(user, path, name)
            elif user.rarely("late close", 200):
                former, hold = hold, await open_hold(user, path, name)
                await former.socket.close() if hold else former.cut()
        if not hold:
            return
        if user.rarely("idle socket", 50):
            while hold.renewals < 5 and await hold.receive():
                pass
        if user.rarely("silent socket", 50):
            return hold.fall_silent()
        promised = user.lifetimes.withdraw(name)
        await hold.socket.close()
        # A fault can interrupt the delete, so the campaign only requires that some keys end before their TTL.
        reply = await user.request("GET", path, refusals=(404,))
        user.campaign.events["key ended by a close"] += reply.status == 404 and monotonic() < promised


async def open_hold(user: User, path: str, name: str) -> Hold | None:
    for _ in range(ATTEMPTS):
        if await (hold := Hold(user, path, name)).open():
            return hold
    return None


APPLICATIONS = {kind.__name__.lower(): kind for kind in (Registry, Counter, Queue, Election, Limiter, Presence)}
