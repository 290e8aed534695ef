"""Runs a control plane with simulated nodes, and calls its API."""

import http.client
import json
import os
import ssl
import threading
from pathlib import Path

from processes import UNAVAILABLE, shell, start, until

TOKEN = "secret"
PROTOBUF = "application/vnd.kubernetes.protobuf"
KUBECONFIG = {
    "current-context": "test",
    "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
    "clusters": [{"name": "test", "cluster": {"server": "https://127.0.0.1:6443", "insecure-skip-tls-verify": True}}],
    "users": [{"name": "test", "user": {"token": TOKEN}}],
}
STAGES = ["node/fast/node-initialize", "node/heartbeat-with-lease/node-heartbeat-with-lease", "pod/fast/pod-ready", "pod/fast/pod-delete"]


class Client(threading.local):
    """A client of the API server, with one connection per thread."""

    def __init__(self):
        self.connection = http.client.HTTPSConnection("127.0.0.1", 6443, timeout=120, context=ssl._create_unverified_context())

    def request(self, path, method="GET", body=None, accept="application/json"):
        """Returns the body of the response. Raises one of the errors in UNAVAILABLE if the request fails."""
        content_type = "application/merge-patch+json" if method == "PATCH" else "application/json"
        headers = {"Authorization": f"Bearer {TOKEN}", "Content-Type": content_type, "Accept": accept}
        try:
            self.connection.request(method, path, body and json.dumps(body), headers)
            response = self.connection.getresponse()
            content = response.read()
        except UNAVAILABLE:
            self.connection.close()
            raise
        if response.status >= 300:
            raise http.client.HTTPException(f"{method} {path}: {response.status} {content[:500]}")
        return content

    def items(self, path):
        return json.loads(self.request(path))["items"]

    def metrics(self):
        """Returns a function that sums the samples with the given metric name and labels."""
        lines = self.request("/metrics", accept="text/plain").decode().splitlines()

        def total(name, **labels):
            parts = [f'{label}="{value}"' for label, value in labels.items()]
            return sum(float(line.split()[-1]) for line in lines if line.startswith(name + "{") and all(part in line for part in parts))

        return total


def create_credentials():
    Path("kubeconfig").write_text(json.dumps(KUBECONFIG))
    Path("tokens.csv").write_text(f"{TOKEN},admin,1,system:masters\n")
    shell("openssl genrsa -out accounts.key 2048")


class ControlPlane:
    """An API server that is ready. It panics if one of its caches differs from the store."""

    def __init__(self, store):
        self.api = Client()
        self.processes = [start("apiserver", f"""env KUBE_WATCHCACHE_CONSISTENCY_CHECKER=true kube-apiserver
            --etcd-servers={",".join(store.urls)} --etcd-cafile=ca.crt --etcd-certfile=store.crt --etcd-keyfile=store.key
            --etcd-compaction-interval=30s --cert-dir=certificates --bind-address=127.0.0.1 --advertise-address=192.0.2.1
            --service-cluster-ip-range=10.0.0.0/24 --service-account-issuer=https://kubernetes.default.svc
            --service-account-key-file=accounts.key --service-account-signing-key-file=accounts.key
            --token-auth-file=tokens.csv --authorization-mode=RBAC""")]
        until(lambda: self.assert_running() or self.api.request("/readyz"), "the API server is ready")

    def start_controllers(self):
        """Starts the controllers, the scheduler, and kwok, which simulates the kubelets."""
        common = "--kubeconfig=kubeconfig --leader-elect=false --secure-port=0 --kube-api-qps=100 --kube-api-burst=100"
        stages = " ".join(f"--config={os.environ['KWOK_STAGES']}/{stage}.yaml" for stage in STAGES)
        self.processes += [
            start("kwok", f"kwok --kubeconfig=kubeconfig --manage-all-nodes --node-lease-duration-seconds=40 --cidr=10.4.0.0/14 {stages}"),
            # On a busy machine, heartbeats come late. The node's pods would become unready, and kwok does not undo that.
            start("controllers", f"kube-controller-manager {common} --node-monitor-grace-period=1h"),
            start("scheduler", f"kube-scheduler {common}"),
        ]
        until(lambda: self.api.request("/api/v1/namespaces/default/serviceaccounts/default"), "the controllers are running")

    def stop_controllers(self):
        while len(self.processes) > 1:
            self.processes.pop().kill()

    def assert_running(self):
        for process in self.processes:
            process.assert_running()

    def stop(self):
        for process in self.processes:
            process.kill()
