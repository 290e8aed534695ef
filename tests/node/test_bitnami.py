"""Runs the manual's move from Bitnami's chart under writes. The chart in bitnami/ stands in for Bitnami's."""

import contextlib
import http.client
import json
import os
import pty
import re
import shutil
import subprocess
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest
import release as kv
from block import block
from kit.client import b64, unb64
from release import ROOT, SERVICE, run, shell, until

PAGE, HEADING = ROOT / "docs/moving-from-etcd.md", "Move from Bitnami's chart"
STAND_IN = Path(__file__).with_name("bitnami")
FOLLOW, FINISH, REMOVE = (block(PAGE, HEADING, "sh", index) for index in range(3))
[DELETE_VOLUMES] = re.findall(r"`(kubectl delete pvc .*?)`", PAGE.read_text())
ROOT_PASSWORD = "a $ecret: 'of' root"
ALICE = {"name": "alice", "password": "her own"}
APP_KEYS = {"key": b64("app/"), "range_end": b64("app0")}


def post(host: str, method: str, fields: Any, token: str = "") -> Any:
    """Returns the response or the error of a call. The result is empty if the host does not respond."""
    with contextlib.closing(http.client.HTTPConnection(host, 2379, timeout=10)) as connection:
        try:
            connection.request("POST", f"/v3/{method}", json.dumps(fields), {"Authorization": token} if token else {})
            return json.load(connection.getresponse())
        except kv.REQUEST_ERRORS:
            return {}


def log_in(host: str, user: Any) -> str:
    """Returns a token. It is empty if there is no user, or if the login fails."""
    return post(host, "auth/authenticate", user).get("token", "") if user else ""


def call(host: str, method: str, fields: Any, user: Any = None) -> Any:
    return post(host, method, fields, log_in(host, user))


def succeed(host: str, method: str, fields: Any, user: Any = None) -> Any:
    def attempt() -> Any:
        response = call(host, method, fields, user)
        return "header" in response and response

    return until(attempt, f"{method} succeeds on {host}")


class Writer:
    """A client that writes new keys to `host`, and records the revisions of the acknowledged ones."""

    def __init__(self, host: str, user: Any) -> None:
        self.host, self.user = host, user
        self.acknowledged: dict[str, str] = {}
        self.last_success: dict[str, float] = {}

    def write(self, stop: threading.Event) -> None:
        token = ""
        while not stop.wait(0.05):
            host, began = self.host, time.monotonic()
            key = f"app/{id(self)}/{began}"
            if header := post(host, "kv/put", {"key": b64(key)}, token).get("header"):
                self.acknowledged[key] = header["revision"]
                self.last_success[host] = began
            else:
                # etcd and revgate do not accept each other's tokens.
                token = log_in(host, self.user)

    def use(self, host: str) -> None:
        """Points the client at a host, and waits for a new write there."""
        self.host, now = host, time.monotonic()
        until(lambda: self.last_success.get(host, 0) > now, f"a write to {host} succeeds")


@contextlib.contextmanager
def writing(host: str, user: Any = None) -> Iterator[Writer]:
    writer, stop = Writer(host, user), threading.Event()
    with ThreadPoolExecutor() as threads:
        writes = threads.submit(writer.write, stop)
        try:
            writer.use(host)
            yield writer
        finally:
            stop.set()
            writes.result()


def assert_has_writes(host: str, *writers: Writer) -> None:
    written = {pair for writer in writers for pair in writer.acknowledged.copy().items()}
    pairs = succeed(host, "kv/range", APP_KEYS, writers[0].user)["kvs"]
    assert not written - {(unb64(pair["key"]).decode(), pair["mod_revision"]) for pair in pairs}


def on_terminal(script: str) -> str:
    """Runs a script, and answers its questions as the reader would. Returns its output."""
    answers = {"Password of root: ": ROOT_PASSWORD, "[y/N]": "y"}
    questions = re.compile("|".join(map(re.escape, answers)))
    ours, theirs = pty.openpty()
    command = ["timeout", "--foreground", str(kv.WAIT_SECONDS_MAX), "bash", "-eo", "pipefail", "-c", script]
    output, answered = "", 0
    with subprocess.Popen(command, stdin=theirs, stdout=theirs, stderr=theirs) as process:
        os.close(theirs)
        # The read fails when the script has closed the terminal.
        with contextlib.suppress(OSError):
            while chunk := os.read(ours, 4096):
                output += chunk.decode(errors="replace")
                for question in questions.findall(output)[answered:]:
                    os.write(ours, f"{answers[question]}\n".encode())
                    answered += 1
    os.close(ours)
    assert process.returncode == 0, f"{script}\n{output}"
    return output


def follow(script: str, flags: str = "") -> None:
    assert re.search(r"state +following", on_terminal(script.replace("--wait", f"--wait {kv.QUICK} {flags}")))


def finish(script: str) -> str:
    output = on_terminal(script)
    assert re.search(r"state +finished", output)
    return output


def without_password(script: str) -> str:
    return re.sub(r"^kubectl get secret .*\n.*\n|.*auth\..*\n| --user root", "", script)


def enable_auth(etcd: str) -> None:
    for method, fields in (
        ("user/add", {"name": "root", "password": ROOT_PASSWORD}),
        ("user/grant", {"user": "root", "role": "root"}),
        ("user/add", ALICE),
        ("role/add", {"name": "app"}),
        ("role/grant", {"name": "app", "perm": {"permType": "READWRITE", **APP_KEYS}}),
        ("user/grant", {"user": "alice", "role": "app"}),
        ("enable", {}),
    ):
        succeed(etcd, f"auth/{method}", fields)


def claims() -> list[str]:
    return [claim["metadata"]["name"] for claim in kv.get("pvc")["items"]]


@pytest.fixture(autouse=True)
def old_releases():
    yield
    shell("helm uninstall etcd app --ignore-not-found")


def test_moves_a_release_with_its_users():
    etcd = "etcd.default.svc.cluster.local"
    Path("old.json").write_text(json.dumps({"replicaCount": 3, "rootPassword": ROOT_PASSWORD}))
    shell(f"helm install etcd {STAND_IN} --values old.json --wait")
    enable_auth(etcd)
    # The reader overlooks one client, which still writes to etcd during the takeover.
    with writing(etcd, ALICE) as moved, writing(etcd, ALICE) as overlooked:
        follow(FOLLOW)
        moved.use(SERVICE)
        moved.use(etcd)
        assert_has_writes(etcd, moved, overlooked)
        moved.use(SERVICE)

        finish(FINISH)
        late = call("etcd-0.etcd-headless.default.svc.cluster.local", "kv/put", {"key": b64("app/late")}, ALICE)
        assert "corrupt cluster" in late["message"]
        until(lambda: not kv.get("statefulset etcd")["status"].get("readyReplicas"), "the pods of etcd are unready")
        moved.use(SERVICE)
        run(REMOVE)
        overlooked.use(SERVICE)
        shell(DELETE_VOLUMES)
    assert claims() == [f"data-{name}" for name in kv.NAMES[:3]]
    for number in range(3):
        assert_has_writes(kv.host(number), moved, overlooked)
    succeed(SERVICE, "kv/put", {"key": b64("other")}, {"name": "root", "password": ROOT_PASSWORD})
    assert "permission denied" in call(SERVICE, "kv/put", {"key": b64("other")}, ALICE)["message"]
    assert "user name is empty" in call(SERVICE, "kv/range", APP_KEYS)["message"]
    shell("helm test kv")


def test_moves_a_dependency_without_a_password():
    etcd = "app-etcd.default.svc.cluster.local"
    shutil.copytree(STAND_IN, "app/charts/etcd")
    dependency = {"name": "etcd", "version": "0.1.0", "condition": "etcd.enabled"}
    parent = {"apiVersion": "v2", "name": "app", "version": "0.1.0", "dependencies": [dependency]}
    Path("app/Chart.yaml").write_text(json.dumps(parent))
    shell("helm install app ./app --set etcd.enabled=true --wait")
    one_pod = re.sub(r"\{http.*\}", "{http://app-etcd-0.app-etcd-headless:2379}", FOLLOW)
    with writing(etcd) as stopped:
        follow(without_password(one_pod), f"--set replicaCount=1 {kv.OPEN}")
        stopped.use(etcd)

    assert "warning" not in finish(without_password(FINISH))
    run(REMOVE.replace("helm uninstall etcd", "helm upgrade app ./app --reuse-values --set etcd.enabled=false"))
    with writing(SERVICE) as started:
        shell("kubectl delete pvc data-app-etcd-0")
    assert claims() == [f"data-{kv.NAMES[0]}"]
    assert_has_writes(SERVICE, stopped, started)
