"""A seeded campaign: three small members get every kind of use until it is refused, and are killed meanwhile."""

import contextlib
import itertools
import os
import random
import threading
import time
from concurrent.futures import ThreadPoolExecutor

from crowd import Crowd, Full
from kit.client import RequestFailed, b64, refusal, span, until
from limited import MIB, Scenario

SEED = int(os.environ.get("MEMORY_SEED", "1"))
ROUNDS = int(os.environ.get("MEMORY_ROUNDS", "1"))
WRITERS = 200
# The kinds of clients that a member refuses.
REFUSED_KINDS = ("watches", "websocket", "event_stream", "json_stream", "held_key", "grpc_stream", "grpc_client")
# The kinds whose clients see no refusal, with numbers that exceed the memory.
CLOSED_KINDS = {"http1": 3000, "http2": 2500, "http1_after_upload": 600, "waiter": 2100, "grpc_waiter": 2100}
KEY_KINDS = ({}, {"ttl": 3600}, {"name_bytes": 2000}, {"name_bytes": 10_000}, {"name_bytes": 1000, "ttl": 3600})


class Writers:
    """Clients that write until they are stopped, and record what was acknowledged."""

    def __init__(self, members, seed):
        self.members, self.seed = members, seed
        self.acknowledged = {}
        self.stop = threading.Event()

    def write(self, client):
        choice = random.Random(f"{self.seed}/{client}")
        for number in itertools.count():
            if self.stop.wait(choice.random()):
                return
            key = f"written/{self.seed}/{client}/{number}"
            size = choice.choices([10, 20_000, 1_000_000], [300, 30, 1])[0]
            with contextlib.suppress(RequestFailed):
                self.acknowledged[key] = choice.choice(self.members).put(key, bytes(size))


class Campaign(Scenario):
    def test_no_use_kills_a_member_or_loses_a_write(self):
        members = self.cluster(128 * MIB, "--bcrypt-cost=4", "--scrub-interval=5s")
        members[0].request("PUT", "/lock/busy?ttl=3600")
        members[0].lock("busy-rpc", members[0].grant())
        for seed in range(SEED, SEED + ROUNDS):
            writers = Writers(members, seed)
            with ThreadPoolExecutor(WRITERS) as pool, contextlib.ExitStack() as crowds:
                tasks = [pool.submit(writers.write, client) for client in range(WRITERS)]
                try:
                    self.strain(members, random.Random(seed), crowds)
                finally:
                    writers.stop.set()
                for task in tasks:
                    task.result()
            self.check_recovery(members, writers.acknowledged)
            print(f"seed {seed}: {len(writers.acknowledged)} acknowledged writes, left: {members[0].uses()}")

    def strain(self, members, choice, crowds):
        steps = [*REFUSED_KINDS, *CLOSED_KINDS, "stalled", "keys", "maintenance", "kill", "kill"]
        choice.shuffle(steps)
        open_crowds = {}
        for step in steps:
            member = choice.choice(members)
            print(f"{time.strftime('%X')}: {step} on {member.name}")
            if step == "kill":
                member.kill()
                member.run()
            elif step == "keys":
                self.fill(member, choice.choice(KEY_KINDS))
            elif step == "maintenance":
                until(lambda member=member: self.maintain(member), "the maintenance passes", tolerate=RequestFailed)
            else:
                # This process has a limit of open files too.
                while sum(len(crowd.sockets) for crowd in open_crowds.values()) > 7000:
                    open_crowds.pop(choice.choice(list(open_crowds))).close()
                crowd = open_crowds[step] = crowds.enter_context(contextlib.closing(Crowd(member.port)))
                self.add_clients(step, crowd, member)
            until(lambda member=member: self.serves(member, members), "a delete passes", tolerate=RequestFailed)

    def serves(self, member, members):
        for each in members:
            each.assert_running()
        return member.request("GET", "/livez") and member.delete("absent")

    def maintain(self, member):
        revision = member.revision()
        if member.hash()[1] < revision:
            member.compact(revision)
        member.call("maintenance/defragment")
        return member.hash()

    def fill(self, member, options):
        def write():
            for _ in range(50):
                member.put_batch("filled", **options)

        def is_full():
            with contextlib.suppress(RequestFailed):
                write()
            return member.alarms()

        until(is_full, "the memory for keys is full", seconds=600)

    def add_clients(self, kind, crowd, member):
        if kind == "stalled":
            with contextlib.suppress(Full, OSError):
                for number in range(40):
                    crowd.stalled_watcher(f"large/{number}")
                for number in range(40 * 6):
                    member.put(f"large/{number % 40}", bytes(700_000))
            return
        for _ in range(CLOSED_KINDS.get(kind, 20_000)):
            try:
                getattr(crowd, kind)()
            except (Full, OSError):
                if kind in REFUSED_KINDS:
                    return
        self.assertIn(kind, CLOSED_KINDS, "no limit has refused these clients")

    def check_recovery(self, members, acknowledged):
        for member in members:
            member.wait_until_clients_have_left()
            stored = member.call("kv/range", **span("written/"), keys_only=True).get("kvs", [])
            revisions = {kv["key"]: int(kv["mod_revision"]) for kv in stored}
            self.assertEqual([key for key, revision in acknowledged.items() if revisions.get(b64(key)) != revision], [])
        for prefix in ("filled/", "written/", "large/", "held/"):
            self.delete_in_pages(members[0], prefix)
        members[0].compact(members[0].revision())
        for member in members:
            until(lambda member=member: member.put("after"), "the member accepts writes")
            with contextlib.closing(Crowd(member.port)) as crowd:
                crowd.websocket()
                crowd.watches()
        self.assertEqual(len({member.hash() for member in members if member.revision()}), 1)

    def delete_in_pages(self, member, prefix):
        limit = 2000
        while keys := member.call("kv/range", **span(prefix), keys_only=True, limit=limit).get("kvs"):
            if refused := refusal(member.call, "kv/deleterange", key=keys[0]["key"], range_end=keys[-1]["key"]):
                self.assertIn("fits into the memory", refused.message)
                limit //= 2
            member.call("kv/deleterange", key=keys[-1]["key"])
