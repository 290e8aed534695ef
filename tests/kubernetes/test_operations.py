"""Operates the chart with Helm and kubectl. Most commands come from the pages docs/kubernetes*.md."""

import base64
import concurrent.futures
import contextlib
import http.client
import itertools
import json
import os
import pathlib
import re
import threading
import time
import urllib.request

import pytest
from block import block

from control_plane import CORE, api, responds, shell, start_daemon, until
from nodes import DOMAIN, HOST_ADDRESS
from pod import entries

GUIDES = sorted((pathlib.Path(__file__).parents[2] / "docs").glob("kubernetes*.md"))
NAMES = [f"kv-revgate-{number}" for number in range(5)]
SERVICE = f"kv-revgate.{DOMAIN}"
HEADLESS = f"kv-revgate-headless.{DOMAIN}"
REQUEST_ERRORS = (OSError, http.client.HTTPException)


def documented(heading, index=0):
    """Returns a code block of the guides, without the commands that need a container runtime."""
    [guide] = [guide for guide in GUIDES if f"\n## {heading}" in guide.read_text()]
    return re.sub(r"^(docker|kubectl logs) .*\n", "", block(guide, heading, "sh", index), flags=re.MULTILINE)


def install(flags=""):
    shell(f"helm install kv charts/revgate --wait {flags}")


def upgrade(flags):
    shell(f"helm upgrade kv charts/revgate --reuse-values --wait {flags}")


def encode(text):
    return base64.b64encode(text.encode()).decode()


def post(host, path, body, timeout=5):
    """Sends a request to revgate. Returns None if it fails."""
    with contextlib.suppress(*REQUEST_ERRORS):
        with urllib.request.urlopen(f"http://{host}:2379/v3/{path}", json.dumps(body).encode(), timeout) as response:
            return json.load(response)


def put(key):
    until(lambda: post(SERVICE, "kv/put", {"key": encode(key)}), "a write succeeds")


def keys(name):
    """Returns all keys of a member."""
    found = until(lambda: post(f"{name}.{HEADLESS}", "kv/range", {"key": "AA==", "range_end": "AA=="}), f"{name} serves reads")
    return {base64.b64decode(pair["key"]).decode() for pair in found.get("kvs", [])}


def wait_for_members(count):
    """Waits until the first `count` pods are ready and are the only members. Returns their ids."""

    def ids():
        if not all(responds(f"http://{name}.{HEADLESS}:2381/readyz") for name in NAMES[:count]):
            return None
        members = (post(SERVICE, "cluster/member/list", {"linearizable": True}) or {}).get("members", [])
        members.sort(key=lambda member: member.get("name", ""))
        return [member.get("name") for member in members] == NAMES[:count] and [member["ID"] for member in members]

    shell("kubectl rollout status statefulset/kv-revgate")
    until(lambda: not any(api(f"{CORE}/pods/{name}") for name in NAMES[count:]), "the surplus pods are deleted")
    return until(ids, f"the cluster has {count} members")


def processes(nodes, count):
    return [nodes.pods[name].process for name in NAMES[:count]]


def write_keys(nodes, prefix, stop):
    """Writes through the ready pods in turn, like kube-proxy. Returns the time of each acknowledgement by key."""
    acknowledged = {}
    for number in itertools.count():
        if stop.wait(0.01):
            return acknowledged
        pod = nodes.pods.get(NAMES[number % len(NAMES)])
        key = f"{prefix}/{number}"
        if pod and pod.reported == ("Running", True) and post(pod.address, "kv/put", {"key": encode(key)}):
            acknowledged[key] = time.monotonic()


@pytest.fixture
def under_load(nodes, record_property):
    """Returns a context manager that writes during a step, and then checks that all members have all acknowledged writes."""
    written = set()

    @contextlib.contextmanager
    def run(step, members=3):
        stop, start = threading.Event(), time.monotonic()
        with concurrent.futures.ThreadPoolExecutor() as executor:
            writer = executor.submit(write_keys, nodes, step, stop)
            try:
                yield
                wait_for_members(members)
            finally:
                stop.set()
        acknowledged = writer.result()
        pause = max(later - earlier for earlier, later in itertools.pairwise([start, *acknowledged.values(), time.monotonic()]))
        record_property(step, f"{len(acknowledged)} writes, longest pause {pause:.2f} s")
        assert acknowledged
        written.update(acknowledged)
        for name in NAMES[:members]:
            assert not written - keys(name), name

    return run


def test_installs_a_cluster_that_replicates():
    # A busy machine must not cause an election during `helm test`.
    install("--set config.settings.election-timeout=5000")
    wait_for_members(3)
    shell("helm test kv")
    put("written")
    assert [keys(name) for name in NAMES[:3]] == [{"written"}] * 3


def test_installs_in_three_zones_and_reinstalls_with_the_same_data(nodes):
    shell(documented("Install"))
    ids = wait_for_members(3)
    placed = [api(f"/api/v1/nodes/{nodes.pods[name].spec['nodeName']}") for name in NAMES[:3]]
    assert len({node["metadata"]["labels"]["topology.kubernetes.io/zone"] for node in placed}) == 3
    shell(documented("Network access", 1))
    put("kept")
    shell("helm uninstall kv --wait --cascade foreground")
    install()
    assert wait_for_members(3) == ids and keys(NAMES[0]) == {"kept"}
    shell(documented("Upgrade", 1))
    assert not api(f"{CORE}/persistentvolumeclaims")["items"]


@pytest.mark.parametrize("order", ["012", "120", "210"])
def test_pods_start_in_any_order(nodes, order):
    nodes.blocked.update(NAMES)
    shell("helm install kv charts/revgate --set separateNodes=required")
    started = set()
    for name in (NAMES[int(number)] for number in order):
        nodes.blocked.remove(name)
        until(lambda: name in nodes.pods and nodes.pods[name].log.read_text(), f"{name} has started")
        started.add(nodes.pods[name].process)
        until(lambda: f"{nodes.pods[name].address} " in nodes.hosts.read_text(), f"{name} has a DNS record")
    wait_for_members(3)
    assert set(processes(nodes, 3)) == started


def test_restarts_keep_the_members_and_the_data(nodes, under_load):
    install()
    ids = wait_for_members(3)
    for name in NAMES[:3]:
        with under_load(f"delete {name}"):
            shell(f"kubectl delete pod {name}")
    with under_load("kill the leader"):
        leader = until(lambda: post(SERVICE, "maintenance/status", {}), "a member responds")["leader"]
        processes(nodes, 3)[ids.index(leader)].kill()
    before = processes(nodes, 3)
    with under_load("rolling update"):
        shell(documented("Upgrade"))
    assert [process.returncode for process in before] == [0, 0, 0]
    with under_load("replace the peer CA and all pods"):
        shell("kubectl delete secret kv-revgate-peer")
        upgrade("")
        shell(documented("TLS", 2))
    assert wait_for_members(3) == ids


def test_scales_without_restarting_other_pods(nodes, under_load):
    install()
    for old, new in itertools.pairwise([3, 5, 3, 1, 3]):
        before = processes(nodes, min(old, new))
        with under_load(f"scale from {old} to {new}", new):
            shell(documented("Scale").replace("=5", f"={new}"))
        assert processes(nodes, min(old, new)) == before
    with under_load("roll back from 3 to 1", 1):
        shell("helm rollback kv --wait")
    with under_load("scale from 1 to 5", 5):
        shell(documented("Scale"))


def test_replaces_each_member_after_the_loss_of_its_volume(under_load):
    install()
    ids = wait_for_members(3)
    for name in NAMES[:3]:
        with under_load(f"replace {name}"):
            shell(documented("Replace a member").replace(NAMES[1], name))
    assert not set(wait_for_members(3)) & set(ids)


def test_recovers_from_the_loss_of_two_volumes(nodes):
    install()
    put("before")
    assert keys(NAMES[1]) == {"before"}
    nodes.blocked.update([NAMES[0], NAMES[2]])
    shell(f"kubectl delete pvc data-{NAMES[0]} data-{NAMES[2]} --wait=false; kubectl delete pod {NAMES[0]}; kubectl delete pod {NAMES[2]}")
    nodes.blocked.clear()
    until(lambda: nodes.pods[NAMES[1]].reported == ("Running", False), "the survivor is not ready")
    # An upgrade must not need a quorum.
    shell("helm upgrade kv charts/revgate --reuse-values")
    shell(documented("Recover", 0))
    assert re.search("opened the log.*last_index", nodes.pods[NAMES[1]].log.read_text())
    put("after")
    shell(documented("Recover", 1))
    wait_for_members(3)
    assert [keys(name) for name in NAMES[:3]] == [{"before", "after"}] * 3


def test_enlarges_the_volumes_without_a_restart(nodes):
    install()
    before = processes(nodes, 3)
    shell(documented("Storage"))
    wait_for_members(3)
    assert [claim["spec"]["resources"]["requests"]["storage"] for claim in api(f"{CORE}/persistentvolumeclaims")["items"]] == ["16Gi"] * 3
    assert processes(nodes, 3) == before


def back_up(minute):
    shell(documented("Backups", 2).replace("$(date +%s)", str(minute * 60)))


def test_restores_a_backup_from_s3_only_once(monkeypatch):
    os.makedirs("s3/backups")
    start_daemon("s3", f"rclone serve s3 s3 --addr {HOST_ADDRESS}:9000 --auth-key user,password")
    monkeypatch.setenv("AWS_ACCESS_KEY_ID", "user")
    monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", "password")
    install("--set backup.keep=2")
    shell(documented("Backups", 1).replace("https://s3.example.com", f"http://{HOST_ADDRESS}:9000"))
    for minute, key in enumerate(["first", "second", "lost"], 29000000):
        put(key)
        back_up(minute)
    assert sorted(os.listdir("s3/backups/default")) == ["kv-revgate-backup-29000001.db", "kv-revgate-backup-29000002.db"]
    shell(documented("Restore"))
    wait_for_members(3)
    put("after")
    shell(documented("Replace a member").replace(NAMES[1], NAMES[0]))
    shell(documented("Scale"))
    wait_for_members(5)
    assert [keys(name) for name in NAMES] == [{"first", "second", "after"}] * 5


def test_restores_a_backup_from_a_volume_after_failed_attempts():
    install()
    shell(documented("Backups"))
    put("saved")
    back_up(29000001)
    put("lost")
    save_values, uninstall, delete_volumes, restore = documented("Restore").splitlines(keepends=True)
    assert "the volume data-kv-revgate-0 exists" in shell(save_values + uninstall + restore, succeeds=False)
    assert "kv-revgate-restore" in shell(delete_volumes + restore.replace("29000001", "missing"), succeeds=False)
    shell("kubectl delete job kv-revgate-restore\n" + uninstall + delete_volumes + restore)
    wait_for_members(3)
    assert [keys(name) for name in NAMES[:3]] == [{"saved"}] * 3


def test_changes_the_password_in_a_secret():
    install()
    shell(documented("Authentication", 0))
    shell(documented("Authentication", 2))
    secret = entries("secrets", "kv-root")
    assert post(SERVICE, "auth/authenticate", {"name": "root", "password": secret["root-password"]})
    assert not post(SERVICE, "auth/authenticate", {"name": "root", "password": secret["previous-password"]})


def test_changes_the_password_value_and_scales_with_client_certificates_over_ipv6():
    shell(f"""
        request='openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes'
        $request -keyout ca.key -out ca.crt -subj /CN=authority
        $request -keyout tls.key -out tls.crt -subj /CN=kv -CA ca.crt -CAkey ca.key \
            -addext 'subjectAltName=DNS:{SERVICE},DNS:*.{HEADLESS}' -addext basicConstraints=CA:FALSE
        kubectl create secret generic certificate --from-file=tls.crt --from-file=tls.key --from-file=ca.crt
    """)
    tls = {"enabled": True, "existingSecret": "certificate", "clientCertAuth": True, "jobsSecret": "certificate"}
    install(f"--set 'ipFamilies={{IPv6}}' --set auth.enabled=true,auth.rootPassword=old --set-json 'tls.client={json.dumps(tls)}'")
    assert shell(f"getent ahosts {NAMES[0]}.{HEADLESS}").startswith("fd00:")
    upgrade("--set auth.rootPassword=new")
    connection = f"--endpoint https://{NAMES[0]}.{HEADLESS}:2379 --cacert ca.crt --cert tls.crt --key tls.key --user root:new"
    for count in (1, 3):
        upgrade(f"--set replicaCount={count}")
        assert len(shell(f'"$REVGATE" member ls --json {connection}').splitlines()) == count
    shell("helm test kv")
