"""Tests the objects for other platforms: OpenShift, service meshes, cloud identities, and old Kubernetes versions."""

import pytest
from support import (
    AUTH,
    FULLNAME,
    NAMESPACE,
    RELEASE,
    ROUTES,
    S3,
    SECRET_TLS,
    chart_without_lookup,
    error_of,
    find,
    objects,
    pods,
)

HOOK = "helm.sh/hook"
ROLE = {"eks.amazonaws.com/role-arn": "arn:aws:iam::111122223333:role/backups"}
RESTORE = {"restore": {"file": "a.db"}}


def test_members_reach_dns_pods_on_both_ports():
    rules = find(objects(), "NetworkPolicy")["spec"]["egress"]
    allowed = {(port["port"], port["protocol"]) for rule in rules if "to" not in rule for port in rule["ports"]}
    assert allowed == {(53, "UDP"), (53, "TCP"), (5353, "UDP"), (5353, "TCP")}


@pytest.mark.parametrize(
    "values, client, headless",
    [
        ([], "tcp", "tcp"),
        ([SECRET_TLS], "https", "https"),
        ([{"ingress": ROUTES["ingress"]}], None, "tcp"),
        ([{"httpRoute": ROUTES["httpRoute"]}], None, "tcp"),
        ([ROUTES, SECRET_TLS], "https", "https"),
        ([{"service": {"appProtocol": ""}}], None, "tcp"),
        ([ROUTES, {"service": {"appProtocol": "kubernetes.io/ws"}}], "kubernetes.io/ws", "tcp"),
    ],
)
def test_services_do_not_limit_the_client_port_to_one_version_of_http(values, client, headless):
    rendered = objects(*values)
    ports = [find(rendered, "Service", name)["spec"]["ports"][0] for name in (FULLNAME, f"{FULLNAME}-headless")]
    # Without an appProtocol, Istio takes the protocol from a name such as "http".
    assert [(port["name"], port.get("appProtocol")) for port in ports] == [("client", client), ("client", headless)]


@pytest.fixture(scope="module")
def offline_chart(tmp_path_factory):
    return chart_without_lookup(tmp_path_factory.mktemp("offline"))


def accounts(rendered):
    return [each["metadata"] for each in rendered if each["kind"] == "ServiceAccount"]


@pytest.mark.parametrize(
    "account, name",
    [
        ({}, FULLNAME),
        ({"name": "mine"}, "mine"),
        ({"create": False, "name": "mine"}, "mine"),
    ],
)
def test_all_pods_use_one_service_account_and_get_no_variables_of_services(offline_chart, account, name):
    rendered = objects(S3, AUTH, RESTORE, {"serviceAccount": account}, chart=offline_chart)
    found = {pod: (spec.get("serviceAccountName"), spec["enableServiceLinks"]) for pod, spec in pods(rendered)}
    suffixes = ("", "-auth", "-backup", "-restore", "-post-rollback", "-test")
    assert found.pop(f"{FULLNAME}-pre-rollback") == (None if account.get("create", True) else name, False)
    assert found == {FULLNAME + suffix: (name, False) for suffix in suffixes}
    assert [each["name"] for each in accounts(rendered)] == [name] * (2 if account.get("create", True) else 0)


def test_the_service_account_exists_during_the_restore_and_then_makes_way(offline_chart):
    rendered = objects(S3, RESTORE, {"serviceAccount": {"annotations": ROLE}}, chart=offline_chart)
    lasting, temporary = sorted(accounts(rendered), key=lambda account: HOOK in account["annotations"])
    job, copy = find(rendered, "Job", f"{FULLNAME}-restore")["metadata"]["annotations"], temporary["annotations"]
    assert lasting["annotations"] == ROLE and ROLE.items() <= copy.items()
    assert copy[HOOK] == job[HOOK] == "pre-install"
    assert int(copy[f"{HOOK}-weight"]) < int(job.get(f"{HOOK}-weight", 0))
    assert copy[f"{HOOK}-delete-policy"] == "before-hook-creation,hook-succeeded"
    # Helm refuses to install over an object that lacks one of these three.
    assert (copy["meta.helm.sh/release-name"], copy["meta.helm.sh/release-namespace"]) == (RELEASE, NAMESPACE)
    assert temporary["labels"]["app.kubernetes.io/managed-by"] == "Helm"


@pytest.mark.parametrize(
    "kubernetes, values, seconds",
    [
        ("1.30.0", {}, 5),
        ("1.30.2-eks-1552ad0", {}, 5),
        ("1.29.9", {}, None),
        ("1.29.9", {"shutdownDelaySeconds": 0}, None),
        ("1.37.0", {"shutdownDelaySeconds": 0}, None),
        ("1.37.0", {"shutdownDelaySeconds": 49}, 49),
        # Earlier charts accepted these grace periods.
        ("1.37.0", {"terminationGracePeriodSeconds": 15}, 2),
        ("1.37.0", {"terminationGracePeriodSeconds": 11}, None),
    ],
)
def test_a_deleted_pod_keeps_serving_within_its_grace_period(kubernetes, values, seconds):
    pod = dict(pods(objects(values, kubernetes=kubernetes)))[FULLNAME]
    assert pod["containers"][0].get("lifecycle") == (seconds and {"preStop": {"sleep": {"seconds": seconds}}})
    assert pod["terminationGracePeriodSeconds"] == values.get("terminationGracePeriodSeconds", 60)


@pytest.mark.parametrize(
    "kubernetes, seconds, words",
    [
        ("1.29.9", 5, "shutdownDelaySeconds needs Kubernetes 1.30"),
        ("1.37.0", 50, "shutdownDelaySeconds and config.drainTimeoutSeconds add up to 60"),
        ("1.37.0", -1, "at '/shutdownDelaySeconds': minimum"),
    ],
)
def test_refuses_a_shutdown_delay_that_cannot_work(kubernetes, seconds, words):
    assert words in error_of({"shutdownDelaySeconds": seconds}, kubernetes=kubernetes)


def test_every_job_takes_resources_annotations_and_placement(offline_chart):
    jobs = {"podAnnotations": {"mesh": "off"}, "priorityClassName": "low"}
    verify = {"url": "file:///backup/kv", "existingClaim": "claim", "verifySchedule": "@daily"}
    values = {
        "jobs": jobs,
        "continuousBackup": verify,
        "quotas": [{"prefix": "", "keys": 1}],
        "nodeSelector": {"a": "b"},
    }
    for backup in (S3, {"backup": {"enabled": True}}):
        for each in objects(backup, AUTH, RESTORE, values, chart=offline_chart):
            for name, spec in pods([each]):
                assert spec["nodeSelector"] == {"a": "b"}, name
                assert name == FULLNAME or (spec["priorityClassName"] == "low" and "'mesh': 'off'" in str(each)), name
                for container in spec.get("initContainers", []) + spec["containers"]:
                    assert container["resources"]["requests"]["cpu"] and container["resources"]["limits"]["memory"], (
                        name
                    )
