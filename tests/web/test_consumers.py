"""The consumers of examples/, `revgate sync` and `revgate watch`, behind both proxies, under seeded faults."""

import base64
import contextlib
import hashlib
import json
import os
import random
import shutil
import signal
import subprocess
import threading
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import parse_qs, urlsplit

from followers import Sync, Watch
from gateway import Gateway
from kit.client import send
from kit.launcher import HOST
from revgate import Mirror
from servers import REVGATE, ROOT, Cluster, basic, call, cli, lines, run, until

CONSUMERS = 10
WEBSOCKET_GUID = b"258EAFA5-E914-47DA-95CA-C5AB0DC85B11"


@contextlib.contextmanager
def javascript_consumers(urls, report):
    command = ["node", ROOT / "tests/web/consumers.cjs", ROOT / "examples/mirror.mjs", *urls]
    node = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
    try:
        threading.Thread(target=lambda: [report(*json.loads(line)) for line in node.stdout], daemon=True).start()
        yield
    finally:
        node.stdin.close()
        node.wait()


def consume(url, login, report, is_over):
    # Together, these names are the whole folder. Each transaction changes keys of several prefixes.
    for state in Mirror(url, [f"/app/{digit}" for digit in range(10)], login, keys="/app/large", match="*"):
        if is_over.is_set():
            return
        keys = {key: value.decode() for key, value in state.keys.items()}
        report(f"Python {url}", keys, state.revision, state.stale)


class Campaign:
    def __init__(self, store, seed):
        self.store, self.random = store, random.Random(seed)
        self.proxies = [store.proxy("nginx"), store.proxy("haproxy")]
        # The folder at each revision, as the store returns it.
        self.history = [None]
        self.unchecked, self.latest, self.stale_at = [], {}, {}
        self.checked = self.logins = self.longest = self.longest_failover = 0
        self.is_over = threading.Event()
        # The last key that was written, and its value.
        self.newest = None
        self.gateway = Gateway(store.directory, urlsplit(self.proxies[0].url).port)
        self.gateway.url += "/store"
        store.stack.callback(self.gateway.close)
        self.syncs = [Sync(store, proxy, self.unchecked.append) for proxy in (*self.proxies, self.gateway)]
        self.commands = [*self.syncs, *(Watch(store, proxy) for proxy in (self.proxies[0], self.gateway))]
        self.commands.append(Watch(store, self.proxies[1], "/app/large", "--match=*"))

    def report(self, name, keys, revision, stale):
        if stale:
            self.stale_at.setdefault(name, time.monotonic())
        else:
            self.unchecked.append((name, revision, keys))
        self.latest[name] = 0 if stale else revision

    def login(self):
        self.logins += 1
        return "alice", "secret"

    def write(self, member=None):
        url = (member or self.store).url
        for _ in range(self.random.randint(2, 4)):
            gone, *keys = (f"/app/{number}" for number in self.random.sample(range(300), 20))
            steps = {"do": [{"delete": gone}, *({"put": key, "value": str(self.random.random())} for key in keys)]}
            done = until(lambda steps=steps: call(f"{url}/kv", "POST", steps, basic("root")), "a write succeeds")
        self.newest = steps["do"][-1]["put"], steps["do"][-1]["value"]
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
        self.record(revision)
        for command in self.commands:
            command.await_state(self.history[revision])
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
        if lost:
            # The commands do not report that they are stale, so they must reach another member.
            for command in self.commands:
                command.await_write(*self.newest)
            self.longest_failover = max(self.longest_failover, time.monotonic() - began)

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

    def compaction_that_overtakes(self, _):
        for sync in self.syncs:
            sync.child.send_signal(signal.SIGSTOP)
        # The changes exceed the buffers of the connections, and the queue of a stream.
        for _ in range(100):
            until(lambda: self.store.put("/app/large", "x" * 300_000), "a write succeeds")
        until(lambda: self.store.put("/app/large"), "a write succeeds")
        self.record(revision := self.write())
        until(lambda: self.store.admin("kv/compaction", revision=revision), "the compaction")
        for sync in self.syncs:
            sync.child.send_signal(signal.SIGCONT)

    @contextlib.contextmanager
    def files_stay(self, warning):
        """Checks that the `sync` behind the gateway warns, and keeps its files."""
        sync = self.syncs[-1]
        version, warnings = sync.current(), sync.log_text().count(warning)
        yield
        self.gateway.reconnect()
        sync.wait_ready(lambda: sync.log_text().count(warning) > warnings)
        assert sync.current() == version

    def foreign_responses(self, _):
        for status, warning in (404, "status 404"), (403, "status 403"), (502, "status 502"), (200, "invalid response"):
            with self.files_stay(warning):
                self.gateway.response = status, "<html>Not now</html>"
            self.gateway.response = None
            self.settle()

    def renewed_certificates(self, _):
        self.gateway.issue()
        self.gateway.reconnect()

    def empty_store(self, _):
        with contextlib.ExitStack() as stack:
            (directory := self.store.directory / f"empty-{len(self.history)}-{self.checked}").mkdir()
            empty = Cluster(stack, directory, 1, [])
            stack.callback(setattr, self.gateway, "target_port", self.gateway.target_port)
            with self.files_stay("--allow-empty"):
                self.gateway.target_port = urlsplit(empty.proxy("nginx").url).port
        self.gateway.reconnect()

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
                # Without a jump, only the times of the revisions tell the consumers about the restore.
                flags = ["--keep-revision", f"--name={member.name}", *member.identity()]
                run(REVGATE, "snapshot", "restore", file, *flags)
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
    faults += ["compaction_that_overtakes", "foreign_responses", "renewed_certificates", "empty_store"]
    faults = [*faults, "restore", "restore_that_overtakes"] * (25 if os.environ.get("REVGATE_CI_LONG") else 1)
    campaign.random.shuffle(faults)
    urls = [proxy.url for proxy in campaign.proxies]
    with contextlib.ExitStack() as stack:
        stack.enter_context(javascript_consumers(urls, campaign.report))
        stack.callback(campaign.is_over.set)
        for url in urls:
            arguments = [url, campaign.login, campaign.report, campaign.is_over]
            threading.Thread(target=consume, args=arguments, daemon=True).start()
        campaign.settle()
        for fault in faults:
            print(fault, end=" ", flush=True)
            getattr(campaign, fault)(campaign.random.choice(store.members))
            campaign.settle()
    assert campaign.logins > len(urls)
    print(
        f"\n{len(faults)} faults, {campaign.checked} states, known to be stale after {campaign.longest:.1f} s at most"
    )
    for sync in campaign.syncs:
        count = len(sync.leftovers())
        sync.await_none(sync.leftovers)
        print(f"{sync.name}: {sync.versions} versions checked; {count} replaced ones at the end, and then none")
    print(f"the commands had left a lost member after {campaign.longest_failover:.1f} s at most")
    assert [command.stop() for command in campaign.commands] == [0] * 3 + [-signal.SIGTERM] * 3


class Replay(BaseHTTPRequestHandler):
    """Responds to each watch with the lines in `server.lines`, as a stream or over a WebSocket."""

    def do_GET(self):
        # A consumer resumes after a stall, and a member then sends only a bookmark. More lines could stall it again.
        is_resumed = "since_time" in parse_qs(urlsplit(self.path).query)
        messages = [json.dumps(line).encode() for line in self.server.lines[-1 if is_resumed else 0 :]]
        if key := self.headers["Sec-WebSocket-Key"]:
            accept = base64.b64encode(hashlib.sha1(key.encode() + WEBSOCKET_GUID).digest())
            head = b"101 Switching Protocols\r\nConnection: upgrade\r\nUpgrade: websocket\r\nSec-WebSocket-Accept: "
            frames = b"".join(bytes([0x81, len(message)]) + message for message in messages)
            self.wfile.write(b"HTTP/1.1 " + head + accept + b"\r\n\r\n" + frames)
        else:
            self.wfile.write(b"HTTP/1.0 200 OK\r\nContent-Type: text/plain\r\n\r\n" + b"\n".join(messages) + b"\n")
        # The client ends a watch. Otherwise, its newest state would be a stale one.
        if "watch" in self.path:
            self.rfile.read(1)


def record_reset(store, keys):
    """Returns the lines of a watch whose first key is deleted and compacted while the server sends the others."""
    # The folder exceeds the buffers of a connection, so the server reads its end only after the compaction.
    for first in range(0, len(keys), 100):
        call(f"{store.url}/kv", "POST", {"do": [{"put": key, "value": "x" * 10_000} for key in keys[first:][:100]]})
    watch = lines(send(f"{store.url}/kv?prefix=/app/&watch&initial&since_time=&progress=1s"))
    found = [next(watch)]
    cli(store.url, f"compact {call(f'{store.url}/kv', 'POST', {'do': [{'delete': keys[0]}]})['revision']}")
    while found[-1]["type"] != "progress":
        found.append(next(watch))
    # Without values, each line fits into a frame with a length of one byte.
    names = "type", "key", "revision", "time", "more"
    return [{name: line[name] for name in names if name in line} for line in found]


def test_a_reset_discards_the_first_part_of_the_initial_state(start):
    keys, states, is_over = [f"/app/{number:04}" for number in range(1200)], {}, threading.Event()
    # The consumers get a recording, because they would leave a connection that stalls until the compaction.
    recording = record_reset(start(), keys)
    assert recording[0]["key"] == keys[0]
    assert [line["type"] for line in recording if line["type"] != "put"] == ["reset", "synced", "progress"]

    def report(name, found, revision, stale):
        if not stale:
            states.setdefault(name, (revision, sorted(found)))

    with ThreadingHTTPServer((HOST, 0), Replay) as server, contextlib.ExitStack() as stack:
        server.lines, url = recording, f"http://{HOST}:{server.server_port}"
        threading.Thread(target=server.serve_forever, args=[0.05], daemon=True).start()
        stack.callback(server.shutdown)
        stack.callback(is_over.set)
        stack.enter_context(javascript_consumers([url], report))
        threading.Thread(target=consume, args=[url, None, report, is_over], daemon=True).start()
        until(lambda: len(states) == CONSUMERS // 2, "each consumer has a current state")
    for name, state in states.items():
        assert state == (recording[-1]["revision"], keys[1:]), name
