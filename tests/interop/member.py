"""Runs etcd or revgate as a child process, and sends requests to its JSON API."""
import http.client
import json

from kit import launcher
from kit.client import Refused, b64, send, unb64, until

READY_SECONDS_MAX = 90
ANSWER_SECONDS_MAX = 60
LOOK_SECONDS = 0.05
PAGE_KEYS = 2000


def everything(member, revision):
    """Returns all key-value pairs at a revision."""
    pairs, start = [], b"\0"
    while True:
        key = b64(start)
        body = {"key": key, "range_end": "AA==", "revision": str(revision), "limit": str(PAGE_KEYS)}
        response = member.call("kv/range", body)
        pairs += response.get("kvs", [])
        if not response.get("more"):
            return pairs
        start = unb64(pairs[-1]["key"]) + b"\0"


class Member(launcher.Member):
    """A running member. A restored member of revgate needs no peers."""

    created = []

    def __init__(self, name, command, data, has_peers=True, start=True):
        super().__init__(command, data, has_peers=has_peers)
        self.name, self.connection, self.token = name, None, {}
        Member.created.append(self)
        if start:
            self.start()

    def start(self):
        return super().start().wait_ready(self.is_ready)

    @classmethod
    def end_all(cls):
        for member in cls.created:
            member.close()

    def log_in(self, name, password):
        self.token = {}
        self.token = {"Authorization": self.call("auth/authenticate", {"name": name, "password": password})["token"]}
        return self

    def as_user(self, name, password):
        """Returns a connection to the same member as another user."""
        other = object.__new__(Member)
        other.__dict__ = {**self.__dict__, "connection": None}
        return other.log_in(name, password)

    def call(self, path, body):
        if self.connection is None:
            self.connection = http.client.HTTPConnection("127.0.0.1", self.port, timeout=ANSWER_SECONDS_MAX)
        headers = {"Content-Type": "application/json", **self.token}
        self.connection.request("POST", "/v3/" + path, json.dumps(body), headers)
        response = self.connection.getresponse()
        text = response.read()
        if response.status != 200:
            raise Refused(path, response.status, text)
        return json.loads(text)

    def revision(self):
        return int(self.call("maintenance/status", {})["header"]["revision"])

    def watch(self, create):
        """Returns the messages of a watch."""
        headers = {"Content-Type": "application/json", **self.token}
        with send(f"{self.url}/v3/watch", "POST", {"create_request": create}, headers, ANSWER_SECONDS_MAX) as response:
            for line in response:
                yield json.loads(line)["result"]

    def watch_once(self, create):
        """Returns the message that cancels a watch."""
        for message in self.watch(create):
            if message.get("canceled"):
                return message
        raise SystemExit("FAILED: the watch was not canceled")

    def events(self, first, last):
        """Returns all changes between two revisions."""
        events = []
        if first > last:
            return events
        watch = self.watch({"key": "AA==", "range_end": "AA==", "start_revision": str(first)})
        for message in watch:
            if message.get("canceled"):
                raise SystemExit(f"FAILED: {self.name}: {message}")
            events += message.get("events", [])
            if events and int(events[-1]["kv"]["mod_revision"]) >= last:
                watch.close()
                return events

    def wait_compacted(self, revision):
        def is_compacted():
            return int(self.call("maintenance/hashkv", {}).get("compact_revision", 0)) == revision

        until(is_compacted, f"{self.name} compacts up to {revision}", LOOK_SECONDS, READY_SECONDS_MAX, tolerate=())
