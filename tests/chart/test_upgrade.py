"""Tests which installed releases the chart upgrades, and that it accepts their values."""

import pytest
import yaml
from parent import of_kind, render
from support import ROOT, HelmError, cluster, find, objects

VERSION_LABEL = "app.kubernetes.io/version"


def upgrade_from(version, values=None):
    installed = of_kind(render(), "StatefulSet")
    installed[0]["metadata"]["labels"][VERSION_LABEL] = version
    return render({"store": values or {}}, installed=installed, flags=["--is-upgrade"])


def test_accepts_the_values_file_of_the_latest_release():
    values = yaml.safe_load((ROOT / "tests/released/latest/values.yaml").read_text())
    assert find(objects(values), "StatefulSet")["spec"]["replicas"] == values["replicaCount"]


def test_renders_a_cluster_without_the_defaults_that_reused_values_can_lack():
    missing = {"podManagementPolicy": None, "jobs": None, "auth": {"serviceAccounts": None}}
    assert find(objects(missing, cluster(3)), "StatefulSet") == find(objects(cluster(3)), "StatefulSet")


@pytest.mark.parametrize("version", ["0.1.0", "1.0.0", "1.1.0"])
def test_refuses_to_skip_1_2(version):
    with pytest.raises(HelmError, match=f"the chart of revgate {version}, but .* starts from 1.2"):
        upgrade_from(version)


@pytest.mark.parametrize("version", ["1.2.0", "2.0.0"])
def test_upgrades_from_1_2_on(version):
    assert upgrade_from(version)


def test_does_not_mistake_the_version_of_a_parent_for_its_own():
    assert upgrade_from("1.0.0", {"commonLabels": {VERSION_LABEL: "1.0.0"}})
