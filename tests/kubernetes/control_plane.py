"""Starts the control plane of Kubernetes, and calls its API. The ports are fixed, because the suite has its own network."""

import json
import os
import ssl
import subprocess
import urllib.error
import urllib.request
from functools import partial

from kit import client
from kit.launcher import Member

REVGATE = os.environ["REVGATE"]
SERVER = "https://127.0.0.1:6443"
TOKEN = "secret"
CORE = "/api/v1/namespaces/default"
WAIT_SECONDS_MAX = 300
PROBE_SECONDS_MAX = 10
# The API server passes all lists and watches of this resource to the store.
UNCACHED = "podtemplates"
UNVERIFIED = ssl._create_unverified_context()

until = partial(client.until, interval=0.1, seconds=WAIT_SECONDS_MAX, tolerate=())


def shell(script, succeeds=True):
    """Runs a script, checks its exit code, and returns its output."""
    done = subprocess.run(
        ["timeout", str(WAIT_SECONDS_MAX), "bash", "-eo", "pipefail", "-c", script],
        stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True,
    )
    assert (done.returncode == 0) == succeeds, f"{script}\n{done.stdout}"
    return done.stdout


def responds(url):
    """Returns true if a GET request succeeds."""
    try:
        with urllib.request.urlopen(url, timeout=PROBE_SECONDS_MAX, context=UNVERIFIED):
            return True
    except OSError:
        return False


def api(path, method="GET", body=None):
    """Calls the API server. Returns None if the object is missing, or if the call conflicts with another change."""
    content_type = "application/merge-patch+json" if method == "PATCH" else "application/json"
    headers = {"Authorization": f"Bearer {TOKEN}", "Content-Type": content_type}
    request = urllib.request.Request(SERVER + path, body and json.dumps(body).encode(), headers, method=method)
    try:
        with urllib.request.urlopen(request, timeout=WAIT_SECONDS_MAX, context=UNVERIFIED) as response:
            return json.load(response)
    except urllib.error.HTTPError as error:
        assert error.code in (404, 409), f"{method} {path}: {error.read()}"
        return None


def start_daemon(name, command):
    """Starts a process that runs until the PID namespace of the suite ends."""
    with open(f"{name}.log", "w") as log:
        return subprocess.Popen(["bash", "-c", f"exec {command}"], stdout=log, stderr=log)


def start():
    """Starts the API server and the controllers in the current directory. Returns their store."""
    os.environ["KUBECONFIG"] = os.path.abspath("kubeconfig")
    shell(f"""
        openssl genrsa -out accounts.key 2048
        echo '{TOKEN},admin,1,system:masters' >tokens.csv
        kubectl config set-cluster test --server={SERVER} --insecure-skip-tls-verify
        kubectl config set-credentials test --token={TOKEN}
        kubectl config set-context test --cluster=test --user=test
        kubectl config use-context test
    """)
    store = Member([REVGATE, "serve"], "store", has_peers=False)
    store.start().wait_ready(store.is_ready)
    start_daemon("apiserver", f"""kube-apiserver --etcd-servers={store.url} --cert-dir=certificates \
        --bind-address=127.0.0.1 --advertise-address=192.0.2.1 --service-cluster-ip-range=10.0.0.0/24,fd00:1::/112 \
        --service-account-issuer=https://kubernetes.default.svc --service-account-key-file=accounts.key \
        --service-account-signing-key-file=accounts.key --token-auth-file=tokens.csv --authorization-mode=RBAC \
        --watch-cache-sizes={UNCACHED}#0""")
    until(lambda: responds(f"{SERVER}/readyz"), "the API server is ready")
    common = "--kubeconfig=kubeconfig --leader-elect=false --secure-port=0"
    start_daemon("controllers", f"kube-controller-manager {common}")
    until(lambda: api(f"{CORE}/serviceaccounts/default"), "the controllers are running")
    return store
