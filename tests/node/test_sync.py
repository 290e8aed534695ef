"""Runs the pod of docs/recipes.md as written, and prints its delay and its memory."""

import json
import re
import statistics
import time
from pathlib import Path

import pytest
from block import block
from kit.client import fetch_json
from release import AUTH, ROOT, SERVICE, TAG, get, install, request, shell, until

KUBECTL = "kubectl --namespace shop"
URL = f"http://{SERVICE}:2379"
PUTS = 300
MIB = 1 << 20


@pytest.fixture
def shop():
    shell(f"kubectl create namespace shop; {KUBECTL} create serviceaccount web")
    yield
    logs = f"for pod in web alone; do {KUBECTL} logs $pod --all-containers --prefix --tail 20 || true; done"
    print(shell(f"{KUBECTL} get pods; {KUBECTL} events --types=Warning; {logs}", succeeds=None))
    for pod in get("pods --namespace shop")["items"]:
        set_finalizers(pod["metadata"]["name"], [])
    shell(f"{KUBECTL} delete pods --all --grace-period=1; kubectl delete namespace shop")


def set_finalizers(name, finalizers):
    shell(f"{KUBECTL} patch pod {name} --type merge --patch '{json.dumps({'metadata': {'finalizers': finalizers}})}'")


def start_pod(name, text):
    Path("pod.yaml").write_text(text)
    shell(f"kubectl apply --filename pod.yaml; {KUBECTL} wait pod/{name} --for=condition=Ready --timeout=120s")
    return get(f"pod {name} --namespace shop")


def delete_pod(name):
    """Returns the exit code of each container. A container that ignores SIGTERM is killed, and has 137."""

    def ended():
        status = get(f"pod {name} --namespace shop")["status"]
        return status["phase"] != "Running" and status["containerStatuses"]

    # The finalizer keeps the status readable.
    set_finalizers(name, ["revgate.example/test"])
    shell(f"{KUBECTL} delete pod {name} --wait=false")
    containers = until(ended, "the containers have ended", interval=0.1)
    assert not any(container["restartCount"] for container in containers)
    return {container["name"]: container["state"]["terminated"]["exitCode"] for container in containers}


def memory(pod, name):
    """Returns the RSS of a container's process, and the working set as the kubelet computes it, in MiB."""
    [status] = [status for status in pod["status"]["containerStatuses"] if status["name"] == name]
    [group] = Path("/sys/fs/cgroup/memory").glob(f"kubepods/**/{status['containerID'].rpartition('/')[2]}")
    process = Path("/proc", (group / "cgroup.procs").read_text().strip(), "status").read_text()
    inactive = int(re.search(r"total_inactive_file (\d+)", (group / "memory.stat").read_text())[1])
    working_set = int((group / "memory.usage_in_bytes").read_text()) - inactive
    return int(re.search(r"VmRSS:\s*(\d+)", process)[1]) * 1024 / MIB, working_set / MIB


@pytest.mark.usefixtures("shop")
def test_the_pod_of_the_recipe_reloads_nginx_and_ends_on_sigterm(capsys):
    text = block(ROOT / "docs/recipes.md", "Kubernetes", "yaml")
    assert f"registry.example/revgate:{TAG}\n" in text
    Path("accounts.yaml").write_text(block(ROOT / "docs/authentication.md", "Service accounts", "yaml"))
    install(f"--values accounts.yaml --set replicaCount=1 {AUTH}")
    login = {"name": "root", "password": "first"}
    root = {"Authorization": fetch_json(f"{URL}/v3/auth/authenticate", "POST", login)["token"]}

    def configure(answer):
        server = f"server {{ listen 8080; return 200 {answer}; }}"
        fetch_json(f"{URL}/kv/shop/nginx/web.conf", "PUT", server, root)
        return server

    def await_answer(answer):
        until(lambda: request("GET", "/", None, pod["status"]["podIP"], 8080) == (200, answer), f"nginx has {answer}")

    configure("first")
    assert request("GET", "/kv/shop/nginx/web.conf")[0] == 401
    pod = start_pod("web", text)
    await_answer("first")
    configure("second")
    await_answer("second")

    file = Path(f"/var/lib/kubelet/pods/{pod['metadata']['uid']}/volumes/kubernetes.io~empty-dir/settings/web.conf")
    delays = []
    for number in range(PUTS):
        began, server = time.monotonic(), configure(f"put-{number}")
        until(lambda server=server: file.read_text() == server, "the file has the value", interval=0.001)
        delays.append((time.monotonic() - began) * 1000)
    await_answer(f"put-{PUTS - 1}")
    percentiles, (rss, working_set) = statistics.quantiles(delays, n=100), memory(pod, "sync")

    began = time.monotonic()
    assert delete_pod("web") == {"nginx": 0, "sync": 0}
    with capsys.disabled():
        print(f"\nput to file, {PUTS} in a row: p50 {percentiles[49]:.1f} ms, p99 {percentiles[98]:.1f} ms")
        print(f"sidecar: RSS {rss:.1f} MiB, working set {working_set:.1f} MiB")
        print(f"the pod has ended {time.monotonic() - began:.1f} s after its deletion")

    # Without a shared namespace, each command is a first process, which ignores signals that have no handler.
    spec = json.loads(pod["metadata"]["annotations"]["kubectl.kubernetes.io/last-applied-configuration"])["spec"]
    sync = spec["containers"][-1]
    watch = {**sync, "name": "watch", "args": ["watch", "shop/nginx/", "--initial", *sync["args"][-2:]]}
    spec |= {"shareProcessNamespace": False, "initContainers": [], "containers": [sync, watch]}
    head = {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "alone", "namespace": "shop"}}
    start_pod("alone", json.dumps({**head, "spec": spec}))
    for container, line in (("watch", "web.conf"), ("sync", "set shareProcessNamespace")):
        logs = f"{KUBECTL} logs alone --container {container}"
        until(lambda logs=logs, line=line: line in shell(logs), f"{container} has read the folder")
    assert delete_pod("alone") == {"sync": 0, "watch": 143}
