"""The pages about kubeadm and the chart, on three hosts."""

import json
import os
import re
from pathlib import Path

import pytest
from hosts import ADDRESSES, ROOT, Hosts, documented, until

MOVE = ("control-plane.md", "A kubeadm control plane")
TAG = os.environ["IMAGE_TAG"]
NEXT_TAG = re.sub(r"\d+$", lambda patch: str(int(patch[0]) + 1), TAG)
STATIC_POD = ("control-plane.md", "The image as")
MARK = "kubectl create configmap mark --from-literal=a=b"
READ_MARK = "kubectl get configmap mark --output jsonpath='{.metadata.uid} {.metadata.resourceVersion}'"


@pytest.fixture
def hosts(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    hosts = Hosts(tmp_path / "hosts")
    try:
        hosts.control("up")
        yield hosts
    finally:
        hosts.control("down")


def test_kubeadm_creates_renews_shrinks_and_upgrades_a_control_plane(hosts):
    images = f"registry.example/etcd:{TAG} registry.example/etcd:{NEXT_TAG}"
    hosts.control("image", images, f"etcd={os.environ['REVGATE']}", IMAGE_USER="0:0")
    Path("etcd.yaml").write_text("etcd:" + documented(*STATIC_POD, "yaml").partition("\netcd:")[2])
    hosts.run("a", "sed -i '/^kind: ClusterConfiguration/r etcd.yaml' /etc/kubeadm.yaml")
    hosts.init("join")
    assert hosts.voters("a") == ["a", "b", "c"]
    assert all("revgate_" in hosts.metrics(host, 2381) for host in ADDRESSES)
    mark = hosts.run("a", f"{MARK} >&2; {READ_MARK}")

    hosts.run("c", "kubeadm reset --force")
    assert hosts.voters("a") == ["a", "b"]
    hosts.control("stop", "c")
    hosts.wait("a", "kubectl delete node c --ignore-not-found")
    hosts.renew("b", 2379, "kubeadm certs renew all")

    hosts.change_configuration(lambda text: text.replace(f"imageTag: {TAG}", f"imageTag: {NEXT_TAG}"))
    ignored = "--ignore-preflight-errors=CoreDNSUnsupportedPlugins,CoreDNSMigration,SystemVerification"
    hosts.run("a", f"kubeadm upgrade apply --yes $(kubeadm version -o short) {ignored}")
    hosts.run("b", f"kubeadm upgrade node {ignored}")
    for host in "ab":
        pod = json.loads(hosts.run(host, f"kubectl --namespace kube-system get pod etcd-{host} --output json"))
        assert (pod["spec"]["containers"][0]["image"], pod["status"]["phase"]) == (images.split()[1], "Running")
        assert "revgate_" in hosts.metrics(host, 2381)
    assert hosts.voters("b") == ["a", "b"]
    assert until(lambda: hosts.run("b", READ_MARK, None), "the API works") == mark


def test_a_control_plane_moves_from_etcd_and_renews_its_certificates(hosts):
    hosts.init("join")
    mark = hosts.run("a", f"{MARK} >&2; {READ_MARK}")
    check, serve, probe, finish, stop_etcd = (documented(*MOVE, "sh", index) for index in range(5))

    def variables(host):
        return "".join(check.splitlines(True)[:3]).replace("a ADDRESS=10.0.0.11", f"{host} ADDRESS={ADDRESSES[host]}")

    hosts.run("a", check)
    for host in ADDRESSES:
        hosts.run(host, f"{variables(host)}(setsid {serve}) >/var/log/revgate.log 2>&1 &")
    for host in ADDRESSES:
        hosts.wait(host, "curl -f 127.0.0.1:12381/readyz")
    for host in ADDRESSES:
        flag = "--etcd-servers=https://127.0.0.1:12379"
        manifest = "/etc/kubernetes/manifests/kube-apiserver.yaml"
        hosts.run(host, f"sed 's|--etcd-servers=.*|{flag}|' {manifest} >/etc/edited; cp /etc/edited {manifest}")
        hosts.wait(host, f"{variables(host)}grep -qa -e '[-]{flag[1:]}' /proc/[0-9]*/cmdline\n{probe}")
    hosts.run("a", f"{variables('a')}{finish.strip()} --yes")
    for host in ADDRESSES:
        hosts.run(host, stop_etcd)
        until(lambda host=host: not hosts.metrics(host, 2381), "etcd has stopped")
    external = "etcd:" + documented("control-plane.md", "Connect Kubernetes", "yaml").partition("\netcd:")[2]
    hosts.change_configuration(lambda text: re.sub(r"etcd:\n( .*\n)+", external.replace(":2379", ":12379"), text))

    for host in ADDRESSES:
        hosts.renew(host, 12379, documented("control-plane.md", "Renew the certificates"))
    assert hosts.voters("c", 12379) == ["a", "b", "c"]
    hosts.run("b", "kubectl create configmap later")
    assert hosts.run("c", READ_MARK) == mark


def test_the_chart_outlasts_three_drains_and_a_dead_node(hosts):
    hosts.init("worker")
    hosts.control("services")
    hosts.control("image", f"revgate:{TAG}", f"revgate={os.environ['REVGATE']}")
    quick = "resources.requests.cpu=100m,resources.requests.memory=64Mi,shutdownDelaySeconds=2"
    quick += ",startupProbe.periodSeconds=1,readinessProbe.periodSeconds=1"
    hosts.run("hub", f"helm install kv {ROOT}/charts/revgate --set {quick},auth.allowAnonymous=true --wait")
    keys = "http://kv-revgate.default.svc.cluster.local:2379/kv"

    def placement():
        command = "kubectl get pods --selector app.kubernetes.io/component=member --output json"
        pods = json.loads(hosts.run("hub", command))["items"]
        return {pod["spec"].get("nodeName"): pod["metadata"]["name"] for pod in pods}

    def write(key):
        hosts.wait("hub", f"curl -f --max-time 3 -X PUT -d {key} {keys}/{key}")

    def settle():
        hosts.wait("hub", "kubectl get statefulset kv-revgate --output jsonpath={.status.readyReplicas} | grep -x 3")

    assert sorted(placement()) == ["a", "b", "c"]
    for host in ADDRESSES:
        hosts.run("hub", f"kubectl drain {host} --ignore-daemonsets --delete-emptydir-data")
        assert host not in placement()
        write(host)
        hosts.run("hub", f"kubectl uncordon {host}")
        until(lambda host=host: host in placement(), "the member has returned")
        settle()

    lost = placement()["c"]
    hosts.control("stop", "c")
    write("dead")
    page = (ROOT / "docs/kubernetes-recovery.md").read_text()
    hosts.run("hub", re.search(r"`(kubectl taint .*?)`", page)[1].replace("NODE", "c"))
    hosts.run("hub", documented("kubernetes-recovery.md", "Replace a member").replace("kv-revgate-1", lost))
    settle()
    assert "c" not in placement()
    for key in (*ADDRESSES, "dead"):
        url = f"http://{lost}.kv-revgate-headless.default.svc.cluster.local:2379/kv/{key}"
        assert until(lambda url=url: hosts.run("hub", f"curl -f --max-time 3 {url}", None), "the member reads") == key
