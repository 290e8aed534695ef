"""Starts the control plane of Kubernetes once."""

import os

import pytest

import control_plane


@pytest.fixture(scope="session")
def store(tmp_path_factory):
    assert os.environ.get("SUITE_IS_ISOLATED"), "these tests change the network and the mounts: run them with `.ci/run kubernetes`"
    os.chdir(tmp_path_factory.mktemp("kubernetes"))
    control_plane.shell("ip link set lo up")
    return control_plane.start()
