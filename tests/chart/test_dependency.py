"""Tests the chart as a dependency: switches, aliases, hooks, and the user of its pods."""

import re

import pytest
from parent import STORE, notes_in, of_kind, render
from support import (
    AUTH,
    BACKUP,
    CHART,
    MANAGED_TLS,
    MONITORING,
    ROUTES,
    HelmError,
    containers,
    error_of,
    find,
    merged,
    pods,
)

CONDITION = {**STORE, "condition": "store.enabled"}
TAGGED = {**CONDITION, "tags": ["storage"]}
EVERYTHING = merged(AUTH, BACKUP, MANAGED_TLS, MONITORING, ROUTES, {"quotas": [{"prefix": "", "keys": 1}]})
RESTORE = {"store": {"restore": {"file": "a.db"}}}
UPGRADE = ["--is-upgrade"]
IDS = {"runAsUser", "runAsGroup", "fsGroup"}


def aliases(*names):
    return [{"alias": name} for name in names]


@pytest.mark.parametrize(
    "dependency, values, is_installed",
    [
        (CONDITION, {"store": {"enabled": True}}, True),
        (CONDITION, {"store": {"enabled": False}}, False),
        (TAGGED, {"tags": {"storage": True}}, True),
        (TAGGED, {"tags": {"storage": False}}, False),
    ],
)
def test_a_condition_or_a_tag_switches_the_chart(dependency, values, is_installed):
    assert bool(render(values, dependencies=[dependency])) == is_installed


def test_refuses_a_switch_that_has_no_effect():
    with pytest.raises(HelmError, match="store.enabled is false.*Add `condition: store.enabled`"):
        render({"store": {"enabled": False}})
    assert "only the condition of a parent chart" in error_of({"enabled": False})


def test_two_aliases_share_no_object_and_no_pod():
    rendered = render({"kv": EVERYTHING, "kv2": EVERYTHING}, dependencies=aliases("kv", "kv2"))
    rendered = [each for each in rendered if each["kind"] != "Notes"]
    names = [(each["kind"], each["metadata"]["name"]) for each in rendered]
    assert len(set(names)) == len(names) > 30
    for each in rendered:
        alias = each["metadata"]["labels"]["app.kubernetes.io/name"]
        assert set(re.findall(r"shop-(kv2?)\b", str(each))) == {alias}, each["metadata"]["name"]
        assert set(re.findall(r"'app.kubernetes.io/name': '(\w+)'", str(each))) == {alias}, each["metadata"]["name"]
    assert len({find(rendered, "Secret", f"shop-{alias}-peer")["data"]["tls.key"] for alias in ("kv", "kv2")}) == 2


@pytest.mark.parametrize(
    "release, names, values, remedy",
    [
        ("left-right", ("left", "right"), {}, "fullnameOverride"),
        ("a" * 43, ("left", "right"), {}, "fullnameOverride"),
        ("shop", ("my_kv", "My-kv"), {}, "fullnameOverride"),
        ("shop", ("kv", "kv-headless"), {}, "fullnameOverride"),
        ("shop", ("left", "right"), {"right": {"nameOverride": "left", "fullnameOverride": "other"}}, "nameOverride"),
    ],
)
def test_refuses_aliases_with_the_same_name_or_selector(release, names, values, remedy):
    with pytest.raises(HelmError, match=f"two dependencies would both use .*{names[1]}.{remedy}"):
        render(values, dependencies=aliases(*names), release=release)
    repaired = render(values, {names[1]: {remedy: "second"}}, dependencies=aliases(*names), release=release)
    assert len({each["metadata"]["name"] for each in of_kind(repaired, "Service")}) == 4


def test_any_alias_gives_valid_names_and_labels():
    rendered = render(dependencies=aliases("My_Store", "_kv_", "on", "123", "x" * 70))
    for each in of_kind(rendered, "Service", "StatefulSet", "Job", "Pod", "Secret"):
        assert re.fullmatch(r"[a-z][a-z0-9-]{0,61}[a-z0-9]", each["metadata"]["name"])
        for value in each["metadata"]["labels"].values():
            assert re.fullmatch(r"[^\W_]([\w.-]{0,61}[^\W_])?", value)
    # With fullnameOverride, such an alias can be installed already, and a selector cannot change.
    selector = find(rendered, "StatefulSet", "shop-my-store")["spec"]["selector"]["matchLabels"]
    assert selector["app.kubernetes.io/name"] == "My_Store"


def test_refuses_to_take_over_the_stateful_set_of_another_chart():
    installed = of_kind(render(), "StatefulSet")
    assert render(installed=installed, flags=UPGRADE)
    installed[0]["spec"]["template"]["spec"]["containers"][0]["name"] = "etcd"
    with pytest.raises(HelmError, match="does not run revgate. Choose another name with store.fullnameOverride"):
        render(installed=installed, flags=UPGRADE)


def test_the_parent_can_read_the_address_and_keeps_its_own_template_names():
    template = 'kind: Own\nmetadata: {name: own}\nurl: {{ include "revgate.endpoint" .Subcharts.store }}'
    rendered = render(template=template)
    assert find(rendered, "Own", "own")["url"] == "http://shop-store.prod.svc.cluster.local:2379"
    assert 'begin with "store."' in notes_in(rendered) and "helm -n prod test shop\n" in notes_in(rendered)
    text = "".join(file.read_text() for file in (CHART / "templates").glob("**/*.*"))
    assert set(re.findall(r'define "([^."]*)', text)) == {"revgate"}


def test_the_upgrade_that_enables_the_chart_restores_the_backup():
    rendered = render(RESTORE, installed=[], flags=UPGRADE)
    hooks = {each["kind"] for each in rendered if "'helm.sh/hook': 'pre-upgrade'" in str(each["metadata"])}
    assert hooks == {"ServiceAccount", "PersistentVolumeClaim", "Job"}
    assert "no backup was restored" not in notes_in(rendered)
    with pytest.raises(HelmError, match="the volume data-shop-store-0 exists"):
        render(RESTORE, installed=of_kind(rendered, "PersistentVolumeClaim"), flags=UPGRADE)


def test_other_upgrades_restore_nothing():
    # Only the services remain while an operator enlarges the volumes. `helm template` sees no objects.
    for installed in of_kind(render(), "Service"), None:
        rendered = render(RESTORE, installed=installed, flags=UPGRADE)
        assert "shop-store-restore" not in dict(pods(rendered)) and "no backup was restored" in notes_in(rendered)


@pytest.mark.parametrize(
    "values, ids",
    [
        ({}, dict.fromkeys(IDS, 65532)),
        ({"platformAssignsUser": True}, {}),
        ({"platformAssignsUser": True, "podSecurityContext": {"fsGroup": 1000680000}}, {"fsGroup": 1000680000}),
    ],
)
def test_the_platform_can_assign_the_user_of_every_pod(values, ids):
    found = dict(pods(render(RESTORE, {"store": merged(EVERYTHING, values)}, installed=[])))
    assert len(found) == 8
    for name, pod in found.items():
        context = pod["securityContext"]
        assert {key: context[key] for key in IDS & set(context)} == ids, name
        assert context["runAsNonRoot"] and context["seccompProfile"], name
        assert not any(IDS & set(container["securityContext"]) for container in containers(pod)), name
