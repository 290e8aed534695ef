"""Installs the chart as a dependency, in a namespace whose admission assigns the user, as OpenShift's does.

The short form runs only the first test.
"""

import base64
import json
import os
import ssl
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import pytest
from block import block
from release import NODE_ADDRESS, OPEN, ROOT, TAG, get, make_certificates, released_chart, shell, until

NAMESPACE = "platform"
KUBECTL, HELM = (f"{program} --namespace {NAMESPACE}" for program in ("kubectl", "helm"))
HOST = f"shop-store.{NAMESPACE}.svc.cluster.local"
USER = 1000680000
# The last commit whose chart ignores global values.
CHART_1_0 = "b2cb5cd"
IDS = {"runAsUser", "runAsGroup", "fsGroup"}
IMAGES = {f"registry.example/revgate:{TAG}", "registry.example/curlimages/curl:8.11.1"}
QUICK = {
    "replicaCount": 1,
    "resources": {"requests": {"cpu": "100m", "memory": "64Mi"}},
    "shutdownDelaySeconds": 0,
    "startupProbe": {"periodSeconds": 1},
    "readinessProbe": {"periodSeconds": 1},
}
APPLICATION = """
{{- with .Subcharts.store }}
apiVersion: v1
kind: Pod
metadata: {name: application}
spec:
  terminationGracePeriodSeconds: 0
  containers:
    - name: read
      image: registry.example/curlimages/curl:8.11.1
      command:
        [/bin/sh, -c, 'until curl -fs -m 2 -u root:$PASSWORD $0/kv/greeting; do sleep 0.2; done; echo; sleep 3600']
      args: [{{ include "revgate.endpoint" . }}]
      env:
        - name: PASSWORD
          valueFrom: {secretKeyRef: {name: {{ include "revgate.authSecretName" . }}, key: root-password}}
{{- end }}
"""


class Admission(BaseHTTPRequestHandler):
    """Refuses a pod that chooses a user or a group, and gives any other pod a user without a passwd entry."""

    def do_POST(self):
        review = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        asked = review.pop("request")
        spec = asked["object"]["spec"]
        containers = spec.get("initContainers", []) + spec["containers"]
        self.server.images.update(container["image"] for container in containers)
        review["response"] = {"uid": asked["uid"], "allowed": False, "status": {"message": "the pod chooses its user"}}
        if not any(IDS & set(each.get("securityContext", {})) for each in (spec, *containers)):
            context = spec.get("securityContext", {}) | {"runAsUser": USER, "fsGroup": USER}
            patch = json.dumps([{"op": "add", "path": "/spec/securityContext", "value": context}]).encode()
            assigned = {"patchType": "JSONPatch", "patch": base64.b64encode(patch).decode()}
            review["response"] = {"uid": asked["uid"], "allowed": True, **assigned}
        self.send_response(200)
        self.end_headers()
        self.wfile.write(json.dumps(review).encode())

    def log_message(self, *_):
        pass


def register_admission(port):
    authority = base64.b64encode(Path("ca.crt").read_bytes()).decode()
    Path("admission.yaml").write_text(f"""
        apiVersion: admissionregistration.k8s.io/v1
        kind: MutatingWebhookConfiguration
        metadata: {{name: user}}
        webhooks:
          - name: user.platform.example
            clientConfig: {{url: "https://{NODE_ADDRESS}:{port}", caBundle: {authority}}}
            namespaceSelector: {{matchLabels: {{kubernetes.io/metadata.name: {NAMESPACE}}}}}
            rules: [{{apiGroups: [""], apiVersions: [v1], operations: [CREATE], resources: [pods]}}]
            admissionReviewVersions: [v1]
            sideEffects: None
    """)
    shell("kubectl create --filename admission.yaml")
    fixed = """--overrides '{"spec":{"securityContext":{"runAsUser":65532}}}'"""
    probe = f"{KUBECTL} run probe --image registry.example/revgate:{TAG} --dry-run=server {fixed}"
    until(lambda: "chooses its user" in shell(probe, succeeds=None), "the admission refuses a fixed user")


@pytest.fixture
def images():
    """Sets up the namespace and its admission. Yields the images of all pods that are created there."""
    make_certificates()
    tag = "ctr --namespace k8s.io images tag --force {docker.io,registry.example}/curlimages/curl:8.11.1"
    shell(f"{tag}; kubectl delete namespace {NAMESPACE} --ignore-not-found; kubectl create namespace {NAMESPACE}")
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain("tls.crt", "tls.key")
    with ThreadingHTTPServer((NODE_ADDRESS, 0), Admission) as server:
        server.socket, server.images = context.wrap_socket(server.socket, server_side=True), set()
        threading.Thread(target=server.serve_forever, daemon=True).start()
        register_admission(server.server_port)
        server.images.clear()
        yield server.images
        server.shutdown()
    logs = f"{KUBECTL} logs --selector app.kubernetes.io/instance=shop --all-containers --prefix --ignore-errors"
    print(shell(f"{KUBECTL} get pods,jobs,pvc; {KUBECTL} events --types=Warning; {logs}", succeeds=None))
    shell(f"kubectl delete --filename admission.yaml; kubectl delete namespace {NAMESPACE} --wait=false")


def make_parent(values, application=""):
    """Creates the parent of the chart's README, with further values for the store."""
    readme = ROOT / "charts/revgate/README.md"
    os.makedirs("shop/templates")
    head = "apiVersion: v2\nname: shop\nversion: 1.0.0\n"
    Path("shop/Chart.yaml").write_text(head + block(readme, "As a dependency", "yaml"))
    Path("shop/values.yaml").write_text(block(readme, "As a dependency", "yaml", 1))
    Path("shop/templates/application.yaml").write_text(application)
    Path("more.yaml").write_text(json.dumps({"store": QUICK | values}))
    shell("helm dependency build shop")


def deploy(flags=""):
    return shell(f"{HELM} upgrade --install shop shop --values more.yaml --wait {flags}")


def run_job(name):
    shell(f"{KUBECTL} create job --from=cronjob/shop-store-{name} shop-store-{name}-1")
    job = f"job shop-store-{name}-1 --namespace {NAMESPACE}"
    assert "Fail" not in until(lambda: get(job)["status"].get("conditions"), "the job ends")[0]["type"]


def test_the_application_of_a_parent_reads_a_key_under_an_assigned_user(images):
    make_parent({}, APPLICATION)
    deploy("--set store.enabled=false")
    assert get(f"statefulsets,pods --namespace {NAMESPACE}")["items"] == []
    deploy()
    shell(f"{KUBECTL} exec application -- sh -c 'curl -f -u root:$PASSWORD -X PUT {HOST}:2379/kv/greeting -d hello'")
    until(lambda: "hello" in shell(f"{KUBECTL} logs application"), "the application has read the key")
    shell(f"{HELM} test shop")
    [member] = get(f"pod shop-store-0 --namespace {NAMESPACE}")["status"]["containerStatuses"]
    [group] = Path("/sys/fs/cgroup/memory").glob(f"kubepods/**/{member['containerID'].rpartition('/')[2]}")
    assert Path("/proc", (group / "cgroup.procs").read_text().strip()).stat().st_uid == USER
    assert images == IMAGES


def test_the_jobs_and_a_restore_work_under_an_assigned_user(images):
    Path("claim.yaml").write_text("""
        {apiVersion: v1, kind: PersistentVolumeClaim, metadata: {name: backups},
         spec: {accessModes: [ReadWriteMany], resources: {requests: {storage: 1Gi}}}}
    """)
    names = f"DNS:{HOST},DNS:*.shop-store-headless.{NAMESPACE}.svc.cluster.local"
    shell(f"""
        openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes -keyout tls.key -out tls.crt \
            -subj /CN=root -CA ca.crt -CAkey ca.key -addext 'subjectAltName={names}' -addext basicConstraints=CA:FALSE
        {KUBECTL} create secret generic tls --from-file=tls.crt --from-file=tls.key --from-file=ca.crt
        {KUBECTL} create --filename claim.yaml
    """)
    roles = {"shop": {"read": ["settings/"], "accounts": [f"{NAMESPACE}/default"]}}
    values = {
        "replicaCount": 3,
        "config": {"settings": {"election-timeout": 3000}},
        "auth": {"enabled": True, "rootPassword": "first", "serviceAccounts": {"enabled": True, "roles": roles}},
        "tls": {"client": {"enabled": True, "existingSecret": "tls", "clientCertAuth": True, "jobsSecret": "tls"}},
        "quotas": [{"prefix": "tenants/", "keys": 10}],
        "backup": {"enabled": True, "existingClaim": "backups"},
        "continuousBackup": {"url": "file:///backup/shop", "existingClaim": "backups", "verifySchedule": "@yearly"},
    }
    make_parent(values)
    deploy()
    client = f"revgate --endpoint https://{HOST}:2379 --cacert ca.crt --cert tls.crt --key tls.key --user root:first"
    shell(f"{client} put greeting hello")
    run_job("backup")
    run_job("verify")
    deploy("--set store.replicaCount=1")
    deploy("--set store.enabled=false")
    shell(f"{KUBECTL} delete pvc data-shop-store-{{0,1,2}}")
    deploy("--set store.replicaCount=1,store.restore.file=shop-store-backup-1.db")
    assert shell(f"{client} get greeting").strip() == "hello"
    shell(f"{HELM} test shop")
    assert images == IMAGES


def test_a_release_of_chart_1_0_upgrades_only_through_1_2_and_keeps_the_images_that_the_global_registry_lacks():
    values = {"global": {"imageRegistry": "empty.example"}, "image": {"tag": TAG}}
    Path("values.yaml").write_text(json.dumps(QUICK | values))
    # The current image serves an open store only with the variable, which that chart does not set.
    variable = "extraEnv[0].name=REVGATE_ALLOW_ANONYMOUS,extraEnv[0].value=true"
    shell(f"helm install kv {released_chart(CHART_1_0)} --values values.yaml --set-string '{variable}' --wait")
    assert "starts from 1.2" in shell(f"helm upgrade kv charts/revgate --reuse-values {OPEN}", succeeds=False)
    shell(f"helm upgrade kv {released_chart(os.environ['LAST_RELEASE'])} --reuse-values --wait")
    for _ in range(2):
        assert "keeps its images" in shell(f"helm upgrade kv charts/revgate --reuse-values {OPEN} --wait")
        assert "empty.example" not in shell("helm get manifest kv; helm get hooks kv")
    shell("helm test kv")
    agreed = shell("helm upgrade kv charts/revgate --reuse-values --set useGlobalRegistry=true --dry-run=server")
    assert f"empty.example/revgate:{TAG}" in agreed
