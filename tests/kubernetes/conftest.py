"""Starts Kubernetes once, and empties the namespace after each test."""

import os
import pathlib

import pytest

import control_plane
from control_plane import CORE, api, shell, until
from nodes import Nodes, create_network


@pytest.fixture(scope="session")
def store(tmp_path_factory):
    assert os.environ.get("SUITE_IS_ISOLATED"), "these tests change the network and the mounts: run them with `.ci/run kubernetes`"
    os.chdir(tmp_path_factory.mktemp("kubernetes"))
    os.symlink(pathlib.Path(__file__).parents[2] / "charts", "charts")
    create_network()
    return control_plane.start()


@pytest.fixture(scope="session")
def kubernetes(store):
    nodes = Nodes()
    nodes.start()
    return nodes


@pytest.fixture(autouse=True)
def nodes(kubernetes):
    yield kubernetes
    # pytest shows this output if the test has failed.
    print(shell("kubectl get pods,jobs,pvc"))
    for name, pod in list(kubernetes.pods.items()):
        print(f"--- {name}", *pod.log.read_text().splitlines()[-12:], sep="\n")
    shell("helm uninstall kv --ignore-not-found; kubectl delete jobs,pods,pvc,secrets --all")
    until(lambda: not api(f"{CORE}/pods")["items"], "all pods are deleted")
    kubernetes.pods.clear()
    kubernetes.blocked.clear()


def pytest_terminal_summary(terminalreporter):
    for report in terminalreporter.getreports("passed"):
        for step, figures in report.user_properties:
            terminalreporter.write_line(f"{step}: {figures}")
