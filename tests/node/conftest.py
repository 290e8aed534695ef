"""Gives each test a directory with the chart, and empties the namespace afterwards."""

import os
import re

import pytest
from release import LOGIN, PAGES, ROOT, TAG, shell


@pytest.fixture(scope="session", autouse=True)
def node():
    assert os.environ.get("ON_NODE"), "these tests delete objects of Kubernetes: run them with `.ci/run node`"
    tags = re.findall(r"image\.tag=(\d[\w.]*\w)", "".join(page.read_text() for page in PAGES))
    documented = " ".join(f"registry.example/revgate:{tag}" for tag in {TAG, *tags})
    shell(f"""
        kubectl label namespace default pod-security.kubernetes.io/enforce=restricted
        kubectl create quota team --hard=requests.cpu=10,requests.memory=20Gi,limits.memory=40Gi
        ctr --namespace k8s.io images tag docker.io/library/revgate:{TAG} {documented}
    """)


@pytest.fixture(autouse=True)
def namespace(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    os.symlink(ROOT / "charts", "charts")
    yield
    LOGIN.clear()
    # pytest shows this output if the test has failed.
    logs = "kubectl logs --selector app.kubernetes.io/instance=kv --all-containers --prefix --ignore-errors"
    print(shell(f"kubectl get pods,jobs,pvc; kubectl events --types=Warning | tail -n 20; {logs}", succeeds=None))
    shell("helm uninstall kv --ignore-not-found; kubectl delete jobs,pods,pvc,secrets --all --grace-period=1")
