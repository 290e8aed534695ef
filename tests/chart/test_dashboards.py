"""Tests that several releases can provision their dashboards in one Grafana."""

import json
import re
import shutil
from pathlib import Path
from typing import Any

import yaml
from support import CHART, FULLNAME, MONITORING, NAMESPACE, ROOT, decided, find, helm, merged, objects

Object = dict[str, Any]
UID = re.compile(r"[\w-]{1,40}")
MONITORED = decided(MONITORING)
KINDS = ("serviceMonitor", "prometheusRule", "dashboards")


def rendered(release: str, namespace: str, values: Object, chart: Path = CHART) -> list[Object]:
    text = helm("template", release, chart, "--namespace", namespace, "--values", "-", stdin=json.dumps(values))
    return [document for document in yaml.load_all(text, yaml.CSafeLoader) if document]


def assert_side_by_side(all_objects: list[Object], releases: int) -> None:
    names = [(each["kind"], each["metadata"].get("namespace"), each["metadata"]["name"]) for each in all_objects]
    assert len(set(names)) == len(names)
    maps = [each for each in all_objects if "grafana_dashboard" in each["metadata"].get("labels", {})]
    files = {name: json.loads(text) for each in maps for name, text in each["data"].items()}
    assert len(files) == releases
    assert len({dashboard["title"] for dashboard in files.values()}) == releases
    assert len({dashboard["uid"] for dashboard in files.values()}) == releases
    assert all(UID.fullmatch(dashboard["uid"]) for dashboard in files.values())


def test_the_dashboard_is_complete_and_opens_on_the_job_of_its_release() -> None:
    all_objects = objects(MONITORING)
    found = find(all_objects, "ConfigMap", f"{FULLNAME}-dashboard")
    assert found["metadata"]["labels"]["grafana_dashboard"] == "1"
    dashboard = json.loads(found["data"][f"{NAMESPACE}_{FULLNAME}.json"])
    job = find(all_objects, "ServiceMonitor")["spec"]["endpoints"][0]["relabelings"][0]["replacement"]
    expected = json.loads((ROOT / "grafana" / "dashboard.json").read_text())
    for variable in expected["templating"]["list"]:
        if value := {"job": job, "namespace": NAMESPACE}.get(variable["name"]):
            variable["current"] = {"selected": True, "text": [value], "value": [value]}
    # Links to the dashboard contain the uid, so no later version of the chart may change it.
    uid = "revgate-b7e99a1d17f0cbc693b343669221079d"
    assert dashboard == expected | {"uid": uid, "title": "revgate prod/kv-revgate"}


def test_releases_differ_by_name_or_by_namespace() -> None:
    releases = [("a", "b-c"), ("c-a", "b"), ("a", "b"), ("a" * 53, "n" * 62 + "1"), ("a" * 53, "n" * 62 + "2")]
    assert_side_by_side([each for release in releases for each in rendered(*release, MONITORED)], len(releases))


def test_releases_with_the_same_name_can_share_a_namespace_for_monitoring() -> None:
    values = merged(MONITORED, {"metrics": {kind: {"namespace": "monitoring"} for kind in KINDS}})
    guest, host = rendered("kv", "shop", values), rendered("kv", "monitoring", values)
    assert_side_by_side(guest + host + rendered("kv", "mail", values), 3)
    names = {"ServiceMonitor": FULLNAME, "PrometheusRule": FULLNAME, "ConfigMap": f"{FULLNAME}-dashboard"}
    for kind, name in names.items():
        assert find(guest, kind, f"{name}.shop")["metadata"]["namespace"] == "monitoring"
        assert find(host, kind, name)["metadata"]["namespace"] == "monitoring"


def test_aliases_in_one_parent_chart_have_their_own_dashboards(tmp_path: Path) -> None:
    shutil.copytree(CHART, tmp_path / "charts" / "revgate")
    aliases = ["config", "locks"]
    dependencies = [{"name": "revgate", "version": ">0.0.0-0", "alias": alias} for alias in aliases]
    parent = {"apiVersion": "v2", "name": "parent", "version": "1.0.0", "dependencies": dependencies}
    (tmp_path / "Chart.yaml").write_text(json.dumps(parent))
    assert_side_by_side(rendered("shop", NAMESPACE, dict.fromkeys(aliases, MONITORED), tmp_path), len(aliases))
