"""The consumers of examples/, behind both proxies, under seeded faults."""

import contextlib
import json
import os
import random
import shutil
import signal
import subprocess
import threading
import time

from mirror import Mirror
from servers import NODE, REVGATE, ROOT, basic, call, cli, run, until

CONSUMERS = 10


class Campaign:
    def __init__(self, store, seed):
        self.store, self.random = store, random.Random(seed)
        self.proxies = [store.proxy("nginx"), store.proxy("haproxy")]
        # The folder at each revision, as the store returns it.
        self.history = [None]
        self.unchecked, self.latest, self.stale_at = [], {}, {}
        self.checked = self.logins = self.longest = 0
        self.is_over = False

    def report(self, name, keys, revision, stale):
        if stale:
            self.stale_at.setdefault(name, time.monotonic())
        else:
            self.unchecked.append((name, revision, keys))
        self.latest[name] = 0 if stale else revision

    def consume(self, url):
        def login():
            self.logins += 1
            return "alice", "secret"

        for state in Mirror(url, "/app/", login):
            if self.is_over:
                return
            keys = {key: value.decode() for key, value in state.keys.items()}
            self.report(f"Python {url}", keys, state.revision, state.stale)

    def write(self, member=None):
        url = (member or self.store).url
        for _ in range(self.random.randint(2, 4)):
            gone, *keys = (f"/app/{number}" for number in self.random.sample(range(300), 20))
            steps = {"do": [{"delete": gone}, *({"put": key, "value": str(self.random.random())} for key in keys)]}
            done = until(lambda steps=steps: call(f"{url}/kv", "POST", steps, basic("root")), "a write succeeds")
        return done["revision"]

    def record(self, revision):
        def read():
            return call(f"{self.store.url}/kv?prefix=/app/&revision={len(self.history)}", headers=basic("root"))

        while len(self.history) <= revision:
            self.history.append({entry["key"]: entry["value"] for entry in until(read, "a read succeeds")["keys"]})

    def settle(self):
        """Waits until all consumers have a new write, and checks every state that they have called current."""
        self.store.start()
        revision = self.write()
        until(lambda: sum(found >= revision for found in list(self.latest.values())) == CONSUMERS, self.latest)
        while self.unchecked:
            name, revision, keys = self.unchecked.pop()
            self.record(revision)
            assert keys == self.history[revision], (name, revision)
            self.checked += 1
        self.stale_at = {}

    def await_reaction(self, lost=None):
        """Waits until each consumer has a write that the lost member lacks, or knows that it is stale."""
        began, others = time.monotonic(), [member for member in self.store.members if member is not lost]
        before = dict(self.latest)
        if lost:
            self.write(others[0])
        until(lambda: all(name in self.stale_at or self.latest[name] > before[name] for name in before), self.latest)
        self.longest = max([self.longest, *(moment - began for moment in list(self.stale_at.values()))])

    @contextlib.contextmanager
    def without_proxies(self):
        for proxy in self.proxies:
            proxy.kill()
        self.await_reaction()
        yield
        for proxy in self.proxies:
            proxy.start()

    def restart(self, member):
        member.stop(self.random.choice([signal.SIGTERM, signal.SIGKILL]))
        self.await_reaction(member)

    def partition(self, member):
        with self.store.cut_off(member):
            self.await_reaction(member)

    def freeze(self, member):
        member.child.send_signal(signal.SIGSTOP)
        self.await_reaction(member)
        member.child.send_signal(signal.SIGCONT)

    def compaction(self, _):
        with self.without_proxies():
            self.record(revision := self.write())
            until(lambda: self.store.admin("kv/compaction", revision=revision), "the compaction")
            self.write()

    def new_password(self, _):
        until(lambda: self.store.admin("auth/user/changepw", name="alice", password="secret"), "the change")

    def outage(self, _):
        for member in self.store.members:
            member.kill()
        self.await_reaction()

    def restore(self, _):
        self.restore_snapshot(overtakes=False)

    def restore_that_overtakes(self, _):
        self.restore_snapshot(overtakes=True)

    def restore_snapshot(self, overtakes):
        file, kept = self.store.directory / f"{self.checked}.db", len(self.history)
        cli(self.store.url, f"snapshot save {file} --user root:secret")
        self.settle()
        with self.without_proxies():
            self.unchecked.clear()
            for member in self.store.members:
                member.kill()
                shutil.rmtree(member.data_dir)
                run(REVGATE, "snapshot", "restore", file, f"--name={member.name}", *member.identity())
            self.store.start()
            while overtakes and self.write() < len(self.history):
                pass
            del self.history[kept:]
        until(lambda: all(list(self.latest.values())), self.latest)


def test_every_state_that_a_consumer_calls_current_is_that_of_the_store(start):
    # A watch does not use its token, so most tokens have expired when a consumer connects again.
    store = start("--auth-token-ttl=3", size=3)
    store.enable_auth("/app/")
    campaign = Campaign(store, int(os.environ.get("WEB_SEED", "1")))
    faults = ["restart", "partition", "freeze", "compaction", "new_password", "outage"]
    faults = [*faults, "restore", "restore_that_overtakes"] * (25 if os.environ.get("REVGATE_CI_LONG") else 1)
    campaign.random.shuffle(faults)
    urls = [proxy.url for proxy in campaign.proxies]
    command = [*NODE, ROOT / "tests/web/consumers.cjs", ROOT / "examples/mirror.mjs", *urls]
    node = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
    try:
        threading.Thread(
            target=lambda: [campaign.report(*json.loads(line)) for line in node.stdout], daemon=True
        ).start()
        for url in urls:
            threading.Thread(target=campaign.consume, args=[url], daemon=True).start()
        campaign.settle()
        for fault in faults:
            print(fault, end=" ", flush=True)
            getattr(campaign, fault)(campaign.random.choice(store.members))
            campaign.settle()
    finally:
        campaign.is_over = True
        node.stdin.close()
        node.wait()
    assert campaign.logins > len(urls)
    print(
        f"\n{len(faults)} faults, {campaign.checked} states, known to be stale after {campaign.longest:.1f} s at most"
    )
