"""Runs the commands of docs/control-plane.md against Kubernetes, in the current directory.

The port of the API server is fixed, because the suite has its own network.
"""

import contextlib
import json
import os
import shutil
import subprocess
from pathlib import Path

import similar_keys
from block import block
from kit.bucket import BUCKET, Minio, s3_environment
from kit.client import unb64, until
from kit.launcher import WAIT_SECONDS_MAX, Process
from store import REVGATE, REVISION_JUMP_MIN, Backup, Member, revgate

PAGE = Path(__file__).resolve().parents[2] / "docs/control-plane.md"
URL = f"s3://{BUCKET}/prod"
FIND, RECOVER = "Find the moment", "Recover a deleted namespace"
KINDS = f"deployments,replicasets,services,secrets,configmaps,serviceaccounts,roles,{similar_keys.CUSTOM_KINDS}"
SET_UP = """
    openssl genrsa -out accounts.key 2048
    echo 'secret,admin,1,system:masters' >tokens.csv
    kubectl config set-cluster test --server=https://127.0.0.1:6443 --insecure-skip-tls-verify
    kubectl config set-credentials test --token=secret
    kubectl config set-context test --cluster=test --user=test
    kubectl config use-context test
"""
API_SERVER = """kube-apiserver --cert-dir=certificates --bind-address=127.0.0.1 --advertise-address=192.0.2.1
    --endpoint-reconciler-type=none --service-cluster-ip-range=10.0.0.0/24 --token-auth-file=tokens.csv
    --service-account-issuer=https://kubernetes.default.svc --service-account-key-file=accounts.key
    --service-account-signing-key-file=accounts.key --authorization-mode=RBAC --etcd-compaction-interval=5s"""
CONTROLLERS = "kube-controller-manager --kubeconfig=kubeconfig --leader-elect=false --secure-port=0"
# The ConfigMap comes before its owner in the order of the keys. The finalizer of the Secret delays the deletion.
CREATE_SHOP = """
    kubectl -n shop create deployment web --image=web:1 --replicas=2
    kubectl -n shop expose deployment web --port=80
    kubectl -n shop create secret generic database --from-literal=password=opensesame
    kubectl -n shop patch secret database --patch '{"metadata":{"finalizers":["example.com/hold"]}}'
    kubectl -n shop create configmap owned
    kubectl -n shop patch configmap owned --patch "$(kubectl -n shop get deployment web -o json |
        jq '{metadata: {ownerReferences: [{apiVersion, kind, name: .metadata.name, uid: .metadata.uid}]}}')"
    kubectl create configmap bystander --from-literal=state=old
"""


class Cluster:
    def __init__(self, resources: contextlib.ExitStack) -> None:
        self.resources, work = resources, Path.cwd()
        minio = resources.enter_context(contextlib.closing(Minio(work / "minio")))
        minio.start_with_bucket()
        self.backup = Backup(URL, s3_environment(minio.port))
        self.store = Member(work / "store", f"--backup-url={URL}", env=self.backup.env)
        resources.callback(self.store.close)
        self.store.run()
        (work / "bin").mkdir()
        (work / "bin/revgate").symlink_to(REVGATE)
        self.env = self.backup.env | {"HOME": str(work), "KUBECONFIG": str(work / "kubeconfig")}
        self.env |= {"PATH": f"{work}/bin:{os.environ['PATH']}", "REVGATE_ENDPOINT": self.store.url}
        self.shell(SET_UP)
        self.start("apiserver", f"{API_SERVER} --etcd-servers={self.store.url}").wait_ready(self.is_ready)
        self.start("controllers", CONTROLLERS)

    def start(self, name: str, command: str) -> Process:
        process = Process(command.split(), f"{name}.log", self.env).start()
        return self.resources.enter_context(contextlib.closing(process))

    def is_ready(self) -> bool:
        return self.shell("kubectl get --raw /readyz || true").strip() == "ok"

    def shell(self, script: str) -> str:
        command = ["bash", "-eo", "pipefail", "-c", script]
        done = subprocess.run(command, env=self.env, capture_output=True, text=True, timeout=WAIT_SECONDS_MAX)
        assert done.returncode == 0, f"{script}\n{done.stdout}{done.stderr}"
        return done.stdout

    def follow(self, heading: str, index: int = 0, **variables: object) -> str:
        """Runs a block of the page, with other values for some of its variables."""
        assignments = " ".join(f"{name.upper()}={value}" for name, value in variables.items())
        return self.shell(f"{block(PAGE, FIND, 'sh')}{assignments}\n{block(PAGE, heading, 'sh', index)}")

    def items(self, kinds: str, namespace: str = "shop") -> dict[str, dict]:
        items = json.loads(self.shell(f"kubectl get {kinds} -n {namespace} -o json"))["items"]
        return {f"{item['kind']}/{item['metadata']['name']}": item for item in items}

    def contents(self, namespace: str = "shop") -> dict[str, tuple]:
        return {
            name: (item["metadata"]["uid"], item["metadata"].get("finalizers"), item.get("spec"), item.get("data"))
            for name, item in self.items(KINDS, namespace).items()
        }

    def outside(self, namespace: str) -> dict[str, dict]:
        """Returns the objects with similar keys outside the namespace. Any write changes their resource versions."""
        items = json.loads(self.shell(f"kubectl get {similar_keys.SELECTOR} -o json"))["items"]
        return {item["metadata"]["uid"]: item for item in items if item["metadata"].get("namespace") != namespace}

    def mark(self) -> int:
        """Returns a revision after all previous changes, once the backup has passed it."""
        revision = self.store.put("mark")
        self.backup.wait_for(self.store.put("mark"))
        return revision


def follow_procedure(cluster: Cluster, namespace: str) -> None:
    """Recovers the namespace, and checks that the later changes of other objects stay."""
    cluster.shell(f"""
        kubectl wait --for=delete namespace/{namespace} --timeout=10m
        kubectl label {similar_keys.SELECTOR} --overwrite {similar_keys.LABEL}=after-{namespace}
        kubectl delete shop.{similar_keys.CLUSTER_GROUP} {namespace}
        kubectl -n default create service externalname after-{namespace} --external-name=example.com
        kubectl -n default label service after-{namespace} {similar_keys.LABEL}=new
    """)
    others = cluster.outside(namespace)

    log = cluster.follow(FIND, 1, namespace=namespace)
    print(log, end="")
    revision = next(int(line.split()[0]) for line in log.splitlines() if line.endswith("Terminating")) - 1
    assert cluster.follow(RECOVER, namespace=namespace, revision=revision + 1).split() == ["Terminating"]
    assert cluster.follow(RECOVER, namespace=namespace, revision=revision).split() == ["Active"]
    for index in (1, 2):
        print(cluster.follow(RECOVER, index, namespace=namespace), end="")

    after = cluster.outside(namespace)
    changed = [item["metadata"] for uid, item in (others | after).items() if others.get(uid) != after.get(uid)]
    assert not changed, f"the recovery of {namespace} changed objects outside it: {changed}"


def recover_namespace(cluster: Cluster) -> None:
    cluster.shell(CREATE_SHOP)
    until(lambda: len(cluster.items("pods")) == 2, "the deployment has its pods")
    until(lambda: "ConfigMap/kube-root-ca.crt" in cluster.items("configmaps"), "the namespace is complete")
    before = cluster.contents()

    cluster.shell("kubectl delete namespace shop --wait=false")
    until(lambda: list(cluster.contents()) == ["Secret/database"], "only the finalizer delays the deletion")
    too_late = cluster.mark()
    cluster.shell("""
        kubectl -n shop patch secret database --patch '{"metadata":{"finalizers":null}}'
        kubectl patch configmap bystander --patch '{"data":{"state":"new"}}'
    """)
    history = ("export", "/registry/", "--revision", too_late, "--endpoint", cluster.store.url)
    until(lambda: "compacted" in revgate(*history, status=None).stderr, "the API server has compacted the history")

    follow_procedure(cluster, "shop")

    until(lambda: len(cluster.items("pods")) == 2, "the deployment has new pods")
    after = cluster.contents()
    assert after == before, f"{after}\ninstead of\n{before}"
    assert unb64(cluster.items("secrets")["Secret/database"]["data"]["password"]) == b"opensesame"
    assert cluster.items("configmaps", "default")["ConfigMap/bystander"]["data"] == {"state": "new"}
    print(f"recovered with their UIDs: {', '.join(after)}")


def recover_namespaces_named_like_folders(cluster: Cluster) -> None:
    for namespace in ("specs", "endpoints"):
        before = cluster.contents(namespace)
        cluster.shell(f"kubectl delete namespace {namespace}")
        cluster.mark()
        follow_procedure(cluster, namespace)
        assert cluster.contents(namespace) == before


def restore_store(cluster: Cluster) -> None:
    before, revision = cluster.contents(), cluster.mark()
    cluster.shell("""
        kubectl create configmap abandoned
        kubectl patch configmap bystander --patch '{"data":{"state":"abandoned"}}'
    """)
    watch = cluster.start("watch", "kubectl get configmaps --watch --output-watch-events")
    watch.wait_ready(lambda: "abandoned" in watch.log_text())
    wait = cluster.start("wait", "kubectl wait configmap/bystander --for=jsonpath={.data.state}=new --timeout=1h -v=6")
    wait.wait_ready(lambda: "watch=true" in wait.log_text())
    cluster.mark()

    cluster.store.kill()
    shutil.rmtree(cluster.store.data_dir)
    cluster.follow("Restore the whole store", revision=revision)
    Path("restored").rename(cluster.store.data_dir)
    assert cluster.store.run().revision() > REVISION_JUMP_MIN

    until(lambda: wait.exit_code() is not None, "kubectl wait sees the restored value")
    assert wait.exit_code() == 0, wait.log_text()
    until(lambda: watch.exit_code() is not None, "the API server ends the watch")
    print(f"kubectl get --watch exited with {watch.exit_code()}:\n{watch.log_text()}")
    assert "ConfigMap/abandoned" not in cluster.items("configmaps", "default")
    assert cluster.contents() == before
    cluster.shell("kubectl -n shop scale deployment web --replicas=3")
    until(lambda: len(cluster.items("pods")) == 3, "the controllers continue")
    until(lambda: len(cluster.backup.timelines()) == 2, "the backup has a new timeline")
    assert cluster.follow(RECOVER, revision=revision).split() == ["Active"]
    old = cluster.backup.timelines()[0]["timeline"]
    assert "Terminating" in cluster.follow(FIND, 1, backup=f"'{URL} --timeline {old}'")


if __name__ == "__main__":
    with contextlib.ExitStack() as stack:
        kubernetes = Cluster(stack)
        similar_keys.create(kubernetes.shell)
        recover_namespace(kubernetes)
        recover_namespaces_named_like_folders(kubernetes)
        restore_store(kubernetes)
