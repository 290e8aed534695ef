"""Tests that the values files of released charts are accepted, and that their values still have an effect."""

import pytest
import yaml
from support import ROOT, cluster, error_of, find, objects

RELEASES = ROOT / "tests" / "released" / "releases"
FILES = sorted(RELEASES.glob("*/values.yaml"))


def values_of_chart_0_1():
    return yaml.safe_load((RELEASES / "4110aaf" / "values.yaml").read_text())


def test_accepts_the_values_file_of_every_release():
    assert len(FILES) >= 4
    for file in FILES:
        values = yaml.safe_load(file.read_text())
        assert find(objects(values), "StatefulSet")["spec"]["replicas"] == values["replicaCount"], file


def test_experimental_cluster_decides_whether_several_members_are_allowed():
    assert "experimental.cluster is false" in error_of(values_of_chart_0_1(), cluster(3))
    rendered = objects(values_of_chart_0_1(), cluster(3), {"experimental": {"cluster": True}})
    assert find(rendered, "StatefulSet")["spec"]["replicas"] == 3


def test_only_a_single_member_can_start_in_order():
    ordered = {"podManagementPolicy": "OrderedReady"}
    assert find(objects(values_of_chart_0_1(), ordered), "StatefulSet")["spec"]["podManagementPolicy"] == "OrderedReady"
    assert "OrderedReady needs replicaCount 1" in error_of(ordered, cluster(3))


def test_renders_a_cluster_without_the_values_that_chart_0_2_0_lacks():
    rendered = objects({"experimental": None, "podManagementPolicy": None}, cluster(3))
    assert find(rendered, "StatefulSet")["spec"]["podManagementPolicy"] == "Parallel"


@pytest.mark.parametrize("url", ["grafana/runbook.md", "/wiki/revgate"])
def test_alerts_link_to_a_relative_runbook_url(url):
    rendered = objects(values_of_chart_0_1(), {"metrics": {"prometheusRule": {"enabled": True, "runbookUrl": url}}})
    groups = find(rendered, "PrometheusRule")["spec"]["groups"]
    alerts = [rule for group in groups for rule in group["rules"] if "alert" in rule]
    assert alerts
    for rule in alerts:
        assert rule["annotations"]["runbook_url"] == f"{url}#{rule['alert'].lower()}"
