"""Operates the release `kv` in the namespace `default`."""

import contextlib
import http.client
import json
import os
import re
import subprocess
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from typing import Any

from block import block
from kit import client
from kit.client import b64, unb64

ROOT = Path(__file__).resolve().parents[2]
PAGES = sorted((ROOT / "docs").glob("kubernetes*.md"))
TAG = os.environ["IMAGE_TAG"]
NODE_ADDRESS = "10.244.0.1"
NAMES = [f"kv-revgate-{number}" for number in range(5)]
SERVICE = "kv-revgate.default.svc.cluster.local"
HEADLESS = "kv-revgate-headless.default.svc.cluster.local"
WAIT_SECONDS_MAX = 300
REQUEST_ERRORS = (OSError, http.client.HTTPException)
# Small requests let five members fit on the node, and frequent probes shorten each rollout.
QUICK = (
    "--set resources.requests.cpu=100m,resources.requests.memory=64Mi,shutdownDelaySeconds=2"
    ",startupProbe.periodSeconds=1,readinessProbe.periodSeconds=1"
)
OPEN = "--set auth.allowAnonymous=true"
GENERATED = "--set auth.enabled=true"
AUTH = f"{GENERATED},auth.rootPassword=first"
BAD, GOOD = (f"--set config.settings.compaction-reads-wait={value}" for value in ("soon", "1m"))
USED_BLOCKS: set[str] = set()
# The password and the token of root, if the calls of the current test log in.
LOGIN: dict[str, str] = {}

until = partial(client.until, interval=0.5, seconds=WAIT_SECONDS_MAX, tolerate=())


def shell(script: str, succeeds: bool | None = True) -> str:
    """Runs a script, checks its exit code unless `succeeds` is None, and returns its output."""
    command = ["timeout", str(WAIT_SECONDS_MAX), "bash", "-eo", "pipefail", "-c", script]
    done = subprocess.run(command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.STDOUT)
    output = re.sub(r".*found symbolic link.*\n", "", done.stdout.decode())
    assert succeeds in (None, done.returncode == 0), f"{script}\n{output}"
    return output


@contextlib.contextmanager
def daemon(command: str) -> Iterator[None]:
    with open("daemons.log", "a") as log:
        process = subprocess.Popen(["bash", "-c", f"exec {command}"], stdout=log, stderr=log)
    try:
        yield
    finally:
        process.kill()
        process.wait()


def documented(heading: str, index: int = 0) -> str:
    """Returns a code block of the chart's pages. The node has the images that its commands would build."""
    [page] = [page for page in PAGES if f"\n## {heading}" in page.read_text()]
    USED_BLOCKS.add(script := block(page, heading, "sh", index))
    return re.sub(r"^docker .*\n", "", script, flags=re.MULTILINE)


def get(what: str) -> Any:
    return json.loads(shell(f"kubectl get {what} --output json"))


def pods() -> list[Any]:
    return get("pods --selector app.kubernetes.io/component=member")["items"]


def uids() -> list[str]:
    return [pod["metadata"]["uid"] for pod in pods()]


def is_ready(pod: Any) -> bool:
    return "deletionTimestamp" not in pod["metadata"] and pod["status"].get("containerStatuses", [{}])[0].get("ready")


def settle() -> int:
    """Waits until the release has its pods, all ready and up to date. Returns their number."""

    def count() -> int:
        found, members = get("statefulset kv-revgate"), pods()
        status, wanted = found["status"], found["spec"]["replicas"]
        is_seen = status.get("observedGeneration") == found["metadata"]["generation"]
        is_updated = is_seen and status.get("updatedReplicas") == wanted == len(members)
        return is_updated and all(map(is_ready, members)) and wanted

    return until(count, "the pods are ready")


def run(script: str) -> str:
    output = shell(script)
    settle()
    return output


def install(flags: str = "", chart: str = "charts/revgate") -> str:
    return run(f"helm install kv {chart} {QUICK} {flags}")


def install_open(flags: str = "") -> str:
    return install(f"{OPEN} {flags}")


def released_chart(commit: str) -> str:
    """Unpacks the chart of a release, and returns its path."""
    shell(f"mkdir {commit}; git -C {ROOT} archive {commit} charts grafana | tar -x -C {commit}")
    return f"{commit}/charts/revgate"


def versions() -> set[str]:
    """Returns the versions of the programs in the pods."""
    return {shell(f"kubectl exec {name} -- revgate --version").split()[1] for name in NAMES[:3]}


def generated_password() -> str:
    return unb64(get("secret kv-revgate-auth")["data"]["root-password"]).decode()


def uninstall() -> None:
    """Waits until the pods are gone. The default strategy of Helm 4.2 can give up before it has seen them."""
    shell("helm uninstall kv --wait=legacy --cascade foreground")


def upgrade(flags: str, succeeds: bool | None = True) -> str:
    """Begins an upgrade, and does not wait for the pods."""
    return shell(f"helm upgrade kv charts/revgate --reuse-values {flags}", succeeds)


def break_last_pod(flags: str = "") -> None:
    upgrade(f"{BAD} {flags}")
    until(lambda: '"exitCode": 2' in json.dumps(pods()[-1:]), "the last pod has refused the setting")


def host(number: int) -> str:
    return f"{NAMES[number]}.{HEADLESS}"


def request(
    method: str, path: str, body: str | None = None, to: str = SERVICE, port: int = 2379, token: str = ""
) -> tuple[int, str]:
    """Returns the status and the body, or 0 and the error."""
    with contextlib.closing(http.client.HTTPConnection(to, port, timeout=3)) as connection:
        try:
            connection.connect()
            connection.sock.settimeout(60 if len(body or "") > 1000 else 3)
            connection.request(method, path, body, {"Authorization": token} if token else {})
            response = connection.getresponse()
            return response.status, response.read().decode()
        except REQUEST_ERRORS as error:
            return 0, repr(error)


def renew_token() -> bool:
    login = json.dumps({"name": "root", "password": LOGIN["password"]})
    status, body = request("POST", "/v3/auth/authenticate", login)
    if status == http.HTTPStatus.OK:
        LOGIN["token"] = json.loads(body)["token"]
    return status == http.HTTPStatus.OK


def act_as_root(password: str) -> None:
    """Makes `call` and the load log in, until the test ends."""
    LOGIN["password"] = password
    until(renew_token, "root can log in")


def call(method: str, to: str = SERVICE, **fields: object) -> Any:
    """Calls etcd's API. Returns None if that fails."""
    status, body = request("POST", f"/v3/{method}", json.dumps(fields), to, token=LOGIN.get("token", ""))
    if status == http.HTTPStatus.UNAUTHORIZED and LOGIN:
        renew_token()
    return json.loads(body) if status == http.HTTPStatus.OK else None


def try_put(key: str) -> Any:
    return call("kv/put", key=b64(key))


def put(key: str) -> None:
    until(lambda: try_put(key), "a write succeeds")


def keys(number: int = 0) -> set[str]:
    found = until(lambda: call("kv/range", host(number), key="AA==", range_end="AA=="), "the member serves reads")
    return {unb64(pair["key"]).decode() for pair in found.get("kvs", [])}


def log_in(password: str) -> None:
    until(lambda: call("auth/authenticate", name="root", password=password), "root can log in")


def member_ids() -> list[str]:
    """Checks that exactly the pods are members, and returns their ids."""
    count = settle()
    members = until(lambda: call("cluster/member/list", linearizable=True), "the members are listed")["members"]
    ids = dict(sorted((member.get("name", ""), member["ID"]) for member in members))
    assert list(ids) == NAMES[:count]
    return list(ids.values())


def volume(claim: str) -> Path:
    return Path(get(f"pv {get(f'pvc {claim}')['spec']['volumeName']}")["spec"]["local"]["path"])


def run_job(cronjob: str, number: int) -> bool:
    """Runs a scheduled job now. Returns true if it succeeds."""
    name = f"kv-revgate-{cronjob}-{number}"
    shell(f"kubectl create job --from=cronjob/kv-revgate-{cronjob} {name}")
    return "Fail" not in until(lambda: get(f"job {name}")["status"].get("conditions"), "the job ends")[0]["type"]


def make_certificates() -> None:
    names = f"DNS:{SERVICE},DNS:*.{HEADLESS},DNS:localhost,IP:{NODE_ADDRESS}"
    new = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes"
    shell(f"""
        {new} -keyout ca.key -out ca.crt -subj /CN=authority
        {new} -keyout tls.key -out tls.crt -subj /CN=kv -CA ca.crt -CAkey ca.key \
            -addext 'subjectAltName={names}' -addext basicConstraints=CA:FALSE
    """)
