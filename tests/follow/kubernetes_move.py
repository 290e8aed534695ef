"""Moves a Kubernetes control plane under load from three members of etcd to three of revgate, in the current directory.

The port of the API server is fixed, because the suite has its own network.
"""

import contextlib
import itertools
import json
import ssl
import subprocess
import threading
import time
import urllib.request
from collections import defaultdict

from cluster import TOKEN, Client, create_credentials
from kit.client import fetch
from kit.launcher import WAIT_SECONDS_MAX, Member, Process, form_cluster
from processes import log
from store import FLAGS, REVGATE, SERVERS, create_certificates

MEMBERS = 3
WRITERS = 4
# Each client completes this number of rounds in each step of the move.
ROUNDS = 20
# The API server makes hundreds of requests, one after the other, before it is ready.
START_SECONDS_MAX = 300
API_SERVER = """kube-apiserver --etcd-cafile=ca.crt --etcd-certfile=store.crt --etcd-keyfile=store.key
    --etcd-compaction-interval=5s --cert-dir=certificates --bind-address=127.0.0.1 --advertise-address=192.0.2.1
    --endpoint-reconciler-type=none --service-cluster-ip-range=10.0.0.0/24 --token-auth-file=tokens.csv
    --service-account-issuer=https://kubernetes.default.svc --service-account-key-file=accounts.key
    --service-account-signing-key-file=accounts.key --authorization-mode=RBAC
    --shutdown-watch-termination-grace-period=1s"""
# With leader election, the program exits if it cannot renew its lease.
CONTROLLERS = "kube-controller-manager --kubeconfig=kubeconfig --secure-port=0"
TLS = ["--cacert=ca.crt", "--cert=store.crt", "--key=store.key"]
CORE = "/api/v1/namespaces/default"
DEPLOYMENTS = "/apis/apps/v1/namespaces/default/deployments"
TEMPLATE = {"metadata": {"labels": {"app": "web"}}, "spec": {"containers": [{"name": "web", "image": "web:1"}]}}
DEPLOYMENT = {"metadata": {"name": "web"}, "spec": {"selector": {"matchLabels": {"app": "web"}}, "template": TEMPLATE}}
CACHE_LISTS = "apiserver_watch_cache_initializations_total"
CACHE_READS = "apiserver_watch_cache_consistent_read_total"


def version(item):
    return int(item["metadata"]["resourceVersion"])


def revgate(*arguments):
    done = subprocess.run([REVGATE, *arguments, *TLS], capture_output=True, text=True, timeout=WAIT_SECONDS_MAX)
    assert done.returncode == 0, f"revgate {' '.join(arguments)}\n{done.stdout}{done.stderr}"
    return done.stdout


def migration(member):
    return json.loads(revgate("migrate", "status", "--json", f"--endpoint={member.url}"))


def call(member, path, body=None):
    context = ssl.create_default_context(cafile="ca.crt")
    context.load_cert_chain("store.crt", "store.key")
    return fetch(member.url + path, "GET" if body is None else "POST", body, context=context)


def revision(member):
    return int(json.loads(call(member, "/v3/kv/range", {"key": "AA=="}))["header"]["revision"])


def compacted_revision(member):
    return int(json.loads(call(member, "/v3/maintenance/hashkv", {"revision": 0}))["compact_revision"])


def urls(members):
    return ",".join(member.url for member in members)


class Load:
    """Clients that write and read without retries, and one watch. Each client stops at its first failure."""

    def __init__(self, api, server, objects):
        self.api, self.server, self.objects = api, server, objects
        self.failures, self.requests = [], []
        self.rounds = defaultdict(int)
        self.written, self.watched = [], []
        self.is_stopping = False
        start = version(json.loads(api.request(f"{CORE}/configmaps")))
        threading.Thread(target=self.watch, args=(start,), daemon=True).start()
        steps = {name: self.update for name in objects} | {"event": self.report, "web": self.scale}
        self.clients = {name: threading.Thread(target=self.run, args=(name, step)) for name, step in steps.items()}
        for client in self.clients.values():
            client.daemon = True
            client.start()

    def request(self, path, method="GET", body=None):
        began = time.monotonic()
        response = json.loads(self.api.request(path, method, body))
        self.requests.append((began, time.monotonic(), f"{method} {path}"))
        return response

    def run(self, name, step):
        try:
            while not self.is_stopping:
                step(name)
                self.rounds[name] += 1
        except Exception as error:
            self.failures.append(f"{name}: {error!r}")

    def update(self, name):
        """Replaces an object if it still has the version of the last write. A consistent list must then contain it."""
        old = self.objects[name]
        changed = old | {"data": {"count": str(int(old["data"]["count"]) + 1)}}
        new = self.objects[name] = self.request(f"{CORE}/configmaps/{name}", "PUT", changed)
        self.written.append(version(new))
        assert version(new) > version(old), f"version {version(new)} follows {version(old)}"
        listed = self.request(f"{CORE}/configmaps?labelSelector=writer={name}")["items"]
        assert [version(item) for item in listed] == [version(new)], f"{listed} after version {version(new)}"

    def report(self, name):
        """Creates and reads an event. Events have leases, and no cache."""
        event = {"metadata": {"generateName": name}, "involvedObject": {"namespace": "default"}}
        created = self.request(f"{CORE}/events", "POST", event)
        assert version(self.request(f"{CORE}/events/{created['metadata']['name']}")) == version(created)

    def scale(self, name):
        """Makes the controllers create and delete pods."""
        self.request(f"{DEPLOYMENTS}/{name}", "PATCH", {"spec": {"replicas": self.rounds[name] // 10 % 4}})

    def watch(self, start):
        query = f"watch=true&labelSelector=writer&resourceVersion={start}"
        headers = {"Authorization": f"Bearer {TOKEN}"}
        request = urllib.request.Request(f"https://127.0.0.1:6443{CORE}/configmaps?{query}", headers=headers)
        try:
            for line in urllib.request.urlopen(request, context=ssl._create_unverified_context()):
                event = json.loads(line)
                assert event["type"] == "MODIFIED", event
                self.watched.append(version(event["object"]))
            self.failures.append("the watch ended")
        except Exception as error:
            self.failures.append(f"watch: {error!r}")

    def wait(self, condition):
        # The API server would close this thread's idle connection after 90 s, and fail its next request.
        self.api.connection.close()
        self.server.wait_ready(lambda: self.failures or condition())
        assert not self.failures, self.failures

    def advance(self):
        before = dict(self.rounds)
        self.wait(lambda: all(self.rounds[name] >= before.get(name, 0) + ROUNDS for name in self.clients))

    def stop(self):
        """Stops the clients, and checks that the watch has delivered each write once and in order."""
        self.is_stopping = True
        for client in self.clients.values():
            client.join()
        self.wait(lambda: self.watched and self.watched[-1] >= max(self.written))
        assert self.watched == sorted(self.written), set(self.watched) ^ set(self.written)

    def summary(self, began, ended):
        """Describes the requests that overlap a period."""
        durations = [(end - start, what) for start, end, what in self.requests if end > began and start < ended]
        seconds, what = max(durations)
        return f"{len(durations)} requests in {ended - began:.1f} s, the longest took {seconds * 1e3:.0f} ms ({what})"


class Move:
    def __init__(self, resources):
        self.resources, self.api = resources, Client()

    def start(self, name, command):
        return self.resources.enter_context(contextlib.closing(Process(command.split(), f"{name}.log").start()))

    def start_store(self, kind, *flags):
        command = [*SERVERS[kind], *FLAGS.split(), *flags]
        members = [Member(command, f"{kind}-{number}", scheme="https") for number in range(MEMBERS)]
        form_cluster(members)
        for member in members:
            self.resources.enter_context(contextlib.closing(member)).start()
        for member in members:
            member.wait_ready(lambda member=member: call(member, "/readyz"))
        return members

    def start_api_server(self, name, store):
        server = self.start(name, f"{API_SERVER} --etcd-servers={urls(store)}")
        return server.wait_ready(lambda: self.api.request("/readyz"), START_SECONDS_MAX)

    def start_controllers(self):
        """Starts the controllers, and waits until they work."""
        controllers = self.start("controllers", CONTROLLERS)
        self.wait_for_pods(controllers, 5)
        return controllers

    def wait_for_pods(self, controllers, count):
        self.api.request(f"{DEPLOYMENTS}/web", "PATCH", {"spec": {"replicas": count}})
        controllers.wait_ready(lambda: len(self.api.items(f"{CORE}/pods")) == count)

    def create_objects(self):
        self.api.request(DEPLOYMENTS, "POST", DEPLOYMENT)
        for number in range(WRITERS):
            metadata = {"name": f"writer-{number}", "labels": {"writer": f"writer-{number}"}}
            self.api.request(f"{CORE}/configmaps", "POST", {"metadata": metadata, "data": {"count": "0"}})
        return {item["metadata"]["name"]: item for item in self.api.items(f"{CORE}/configmaps?labelSelector=writer")}

    def idle_objects(self):
        """Returns objects that the load does not change. Each list needs a progress notification from the store."""
        paths = ("/api/v1/namespaces", "/api/v1/services", "/api/v1/serviceaccounts", "/api/v1/secrets")
        return {item["metadata"]["uid"]: version(item) for path in paths for item in self.api.items(path)}

    def troubles(self):
        """Returns the counters of the API server that the takeover must not change."""
        total = self.api.metrics()
        assert total(CACHE_LISTS) > 0 and total(CACHE_READS) > 0, "the API server does not report its caches"
        return {
            "lists that filled a cache": total(CACHE_LISTS),
            "lists that bypassed a cache": total(CACHE_READS, fallback="true"),
            "failed requests to the store": total("etcd_request_errors_total"),
            "terminated watches": total("apiserver_terminated_watchers_total"),
            "server errors": sum(total("apiserver_request_total", code=code) for code in (429, 500, 503, 504)),
        }

    def run(self):
        etcd = self.start_store("etcd")
        server = self.start_api_server("apiserver-on-etcd", etcd)
        objects = self.create_objects()
        controllers = self.start_controllers()
        load = Load(self.api, server, objects)
        load.advance()

        log(f"checking etcd:\n{revgate('migrate', 'check', urls(etcd))}")
        members = self.start_store("revgate", f"--follow={urls(etcd)}", *(f"--follow-{flag[2:]}" for flag in TLS))
        load.advance()
        load.stop()
        assert migration(members[0])["state"] == "following"
        idle = self.idle_objects()

        log("restarting the API server with the URLs of revgate")
        controllers.stop()
        server.stop()
        server = self.start_api_server("apiserver-on-revgate", members)
        controllers = self.start_controllers()
        load, restarted = Load(self.api, server, objects), revision(etcd[0])
        began = time.monotonic()
        load.advance()
        load.wait(lambda: compacted_revision(etcd[0]) > restarted)
        assert self.idle_objects() == idle
        troubles = self.troubles()
        log(f"while following: {load.summary(began, time.monotonic())}")

        began = time.monotonic()
        output = revgate("migrate", "finish", "--yes", f"--endpoint={members[0].url}")
        ended, frozen = time.monotonic(), revision(etcd[0])
        load.advance()
        log(f"during finish: {load.summary(began, ended)}\n{output}")
        assert [migration(member)["state"] for member in members] == ["finished"] * MEMBERS
        assert revision(etcd[0]) == frozen, "etcd still changes"
        assert min(load.written) < frozen < max(load.written)

        for member in etcd:
            member.stop()
        began = time.monotonic()
        load.advance()
        load.wait(lambda: compacted_revision(members[0]) > frozen)
        load.stop()
        log(f"without etcd: {load.summary(began, time.monotonic())}")
        self.wait_for_pods(controllers, 6)
        assert self.idle_objects() == idle
        assert self.troubles() == troubles, f"{self.troubles()} instead of {troubles}"
        step = max(later - earlier for earlier, later in itertools.pairwise(load.watched))
        log(f"the watch saw {len(load.watched)} writes, at most {step} revisions apart; etcd ended at {frozen}")
        log(f"unchanged since before finish: {troubles}")


if __name__ == "__main__":
    create_certificates()
    create_credentials()
    with contextlib.ExitStack() as stack:
        Move(stack).run()
