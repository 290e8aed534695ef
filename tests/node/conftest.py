"""Gives each test a directory with the chart, and empties the namespace afterwards."""

import os
import re

import pytest
from release import PAGES, ROOT, TAG, shell


@pytest.fixture(scope="session", autouse=True)
def node():
    assert os.environ.get("ON_NODE"), "these tests delete objects of Kubernetes: run them with `.ci/run node`"
    pushed = set(re.findall(r"docker push (\S+)", "".join(page.read_text() for page in PAGES)))
    shell(f"""
        kubectl label namespace default pod-security.kubernetes.io/enforce=restricted
        kubectl create quota team --hard=requests.cpu=10,requests.memory=20Gi,limits.memory=40Gi
        ctr --namespace k8s.io images tag docker.io/library/revgate:{TAG} {" ".join(pushed)}
    """)


@pytest.fixture(autouse=True)
def namespace(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    os.symlink(ROOT / "charts", "charts")
    yield
    # pytest shows this output if the test has failed.
    logs = "kubectl logs --selector app.kubernetes.io/instance=kv --all-containers --prefix --ignore-errors"
    print(shell(f"kubectl get pods,jobs,pvc; kubectl events --types=Warning | tail -n 20; {logs}", succeeds=None))
    shell("helm uninstall kv --ignore-not-found; kubectl delete jobs,pods,pvc,secrets --all --grace-period=1")
