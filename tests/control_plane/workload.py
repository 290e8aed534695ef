"""Creates nodes and deployments, and simulates user requests."""

import contextlib
import itertools
import os
import time
from concurrent.futures import ThreadPoolExecutor
from threading import Event

from processes import UNAVAILABLE, log, until

NODES = int(os.environ.get("NODES", 1000))
PODS = NODES * 10
REPLICAS = 50
ROLLOUT_INTERVAL_SECONDS = 10
PROBE_INTERVAL_SECONDS = 0.05
DEPLOYMENTS = "/apis/apps/v1/namespaces/default/deployments"
CONFIG_MAPS = "/api/v1/namespaces/default/configmaps"
PROBE = f"{CONFIG_MAPS}/probe"


def create_nodes(api):
    api.request(CONFIG_MAPS, "POST", {"metadata": {"name": "probe"}, "data": {"count": "0"}})
    for number in range(NODES):
        api.request("/api/v1/nodes", "POST", {"metadata": {"name": f"node-{number}"}})


def create_pods(api):
    """Creates the deployments, and waits until their pods are ready."""
    until(lambda: not any(node["spec"].get("taints") for node in api.items("/api/v1/nodes")), "the nodes are ready", interval=3)
    for number in range(PODS // REPLICAS):
        labels = {"app": f"app-{number}"}
        template = {"metadata": {"labels": labels}, "spec": {"containers": [{"name": "app", "image": "app"}]}}
        spec = {"replicas": REPLICAS, "selector": {"matchLabels": labels}, "template": template}
        api.request(DEPLOYMENTS, "POST", {"metadata": {"name": labels["app"]}, "spec": spec})
    wait_for_rollouts(api)


def wait_for_rollouts(api):
    def is_complete(deployment):
        status = deployment["status"]
        counts = [status.get(field) for field in ("replicas", "updatedReplicas", "readyReplicas")]
        return status.get("observedGeneration") == deployment["metadata"]["generation"] and counts == [REPLICAS] * 3

    until(lambda: sum(map(is_complete, api.items(DEPLOYMENTS))) * REPLICAS == PODS, "all pods are ready", interval=3)
    log(f"{PODS} pods are ready on {NODES} nodes")


class Traffic:
    """A context manager that starts rollouts and checks that reads see each acknowledged write."""

    def __init__(self, api):
        self.api, self.ended = api, Event()
        self.seconds = {"patch": [], "get": [], "consistent list": []}
        self.rollouts = self.errors = 0

    def __enter__(self):
        pool = ThreadPoolExecutor()
        self.tasks = [pool.submit(self.roll), pool.submit(self.probe)]
        return self

    def __exit__(self, *_):
        self.ended.set()
        for task in self.tasks:
            task.result()

    def roll(self):
        while not self.ended.wait(ROLLOUT_INTERVAL_SECONDS):
            change = {"spec": {"template": {"metadata": {"annotations": {"restarted": str(time.time())}}}}}
            with contextlib.suppress(*UNAVAILABLE):
                self.api.request(f"{DEPLOYMENTS}/app-{self.rollouts % (PODS // REPLICAS)}", "PATCH", change)
                self.rollouts += 1

    def probe(self):
        counts = itertools.count(1)
        while not self.ended.wait(PROBE_INTERVAL_SECONDS):
            count = next(counts)
            try:
                self.timed("patch", PROBE, "PATCH", {"data": {"count": str(count)}})
                for response in self.timed("get", PROBE), self.timed("consistent list", CONFIG_MAPS):
                    assert b'"count":"%d"' % count in response, f"write {count} is missing from {response}"
            except UNAVAILABLE:
                self.errors += 1

    def timed(self, name, *request):
        began = time.monotonic()
        response = self.api.request(*request)
        self.seconds[name].append(time.monotonic() - began)
        return response
