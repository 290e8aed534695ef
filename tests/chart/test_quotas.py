"""Tests the value `quotas`: the job that it renders, its errors, and its effect on a running member."""

import json
import subprocess
from pathlib import Path

import kubernetes_validate
import pytest
from support import (
    AUTH,
    FULLNAME,
    MONITORING,
    MUTUAL_TLS,
    ONE_PORT,
    PASSWORD,
    REVGATE,
    WAIT_SECONDS_MAX,
    Pod,
    cluster,
    containers,
    environment,
    error_of,
    expanded,
    find,
    make_certificates,
    merged,
    notes,
    objects,
    pods,
    run_script,
)

JOB = f"{FULLNAME}-quotas"
SECRETS = {"root-password": PASSWORD}
UNUSUAL_PREFIX = "-$(REVGATE_ENDPOINT) $$"
QUOTAS = {
    "quotas": [
        {"prefix": "/registry/", "keys": 2000000, "bytes": "500MiB", "writeRate": [100, "1MiB/s"], "eachChild": True},
        {"prefix": "", "bytes": 8589934592, "writeRate": "50/s", "reportOnly": True},
        {"prefix": UNUSUAL_PREFIX, "keys": 0, "eachChild": False},
    ]
}


def run_client(container: dict, pod: Pod, work: Path, *more_arguments: str) -> str:
    """Runs a container of the job against the pod. Returns its output."""
    variables = environment(container, JOB, SECRETS)
    arguments = [expanded(argument, variables) for argument in container["args"]]
    variables = {name: value.replace("/etc/revgate", f"{work}/etc") for name, value in variables.items()}
    scheme = variables["REVGATE_ENDPOINT"].split(":")[0]
    variables["REVGATE_ENDPOINT"] = f"{scheme}://127.0.0.1:{pod.ports['client']}"
    command = [REVGATE, *arguments, *more_arguments]
    done = subprocess.run(command, env=variables, capture_output=True, text=True, timeout=WAIT_SECONDS_MAX, check=False)
    assert done.returncode == 0, done
    return done.stdout


def run_job(rendered: list, pod: Pod, work: Path) -> dict:
    """Runs the containers of the job in order. Returns the quotas of the store by prefix."""
    wait, *setters, listing = containers(dict(pods(rendered))[JOB])
    done = run_script(wait, pod, work, SECRETS)
    assert done.returncode == 0, done
    for container in setters:
        run_client(container, pod, work)
    return {quota["prefix"]: quota for quota in map(json.loads, run_client(listing, pod, work, "--json").splitlines())}


def test_quotas_add_only_jobs() -> None:
    rendered, jobs = objects(QUOTAS), (JOB, f"{FULLNAME}-post-rollback")
    for plain in objects(), objects({"quotas": None}):
        assert [each["metadata"]["name"] for each in rendered if each["metadata"]["name"] not in jobs] == [
            each["metadata"]["name"] for each in plain
        ]
        assert find(rendered, "StatefulSet") == find(plain, "StatefulSet"), "a new quota must not restart pods"


def test_each_quota_becomes_a_command() -> None:
    _, *setters = dict(pods(objects(QUOTAS)))[JOB]["initContainers"]
    assert [" ".join(expanded(argument, {}) for argument in each["args"]) for each in setters] == [
        "quota set --bytes=500MiB --keys=2000000 --write-rate=100 --write-rate=1MiB/s --each-child -- /registry/",
        "quota set --bytes=8589934592 --write-rate=50/s --report-only -- ",
        f"quota set --keys=0 -- {UNUSUAL_PREFIX}",
    ]


@pytest.mark.parametrize("values", [{}, MUTUAL_TLS], ids=["plain", "mutual"])
def test_the_job_is_valid_and_runs_after_the_job_for_authentication(values: dict) -> None:
    rendered = objects(QUOTAS, AUTH, values, {"networkPolicy": {"allowExternal": False}})
    job, auth = find(rendered, "Job", JOB), find(rendered, "Job", f"{FULLNAME}-auth")
    kubernetes_validate.validate(job, "1.27", strict=True)
    weights = [int(each["metadata"]["annotations"].get("helm.sh/hook-weight", 0)) for each in (auth, job)]
    assert weights[0] < weights[1]
    assert job["metadata"]["annotations"]["helm.sh/hook"] == "post-install,post-upgrade"
    allowed = find(rendered, "NetworkPolicy")["spec"]["ingress"][0]["from"][0]["podSelector"]["matchLabels"]
    assert allowed.items() <= job["spec"]["template"]["metadata"]["labels"].items()
    pod = job["spec"]["template"]["spec"]
    volumes = [volume["name"] for volume in pod.get("volumes", [])]
    for container in containers(pod):
        assert container["securityContext"]["readOnlyRootFilesystem"] is True
        assert [mount["name"] for mount in container.get("volumeMounts", [])] == volumes


@pytest.mark.parametrize(
    ("quotas", "words"),
    [
        ([{"keys": 1}], "missing property 'prefix'"),
        ([{"prefix": "a/", "key": 1}], "additional properties 'key' not allowed"),
        ([{"prefix": "a/", "keys": -1}], "at '/quotas/0/keys': minimum"),
        ([{"prefix": "a/", "bytes": "5M"}], "at '/quotas/0/bytes': '5M' does not match pattern"),
        ([{"prefix": "a/", "writeRate": 0}], "at '/quotas/0/writeRate': minimum"),
        ([{"prefix": "a/", "writeRate": [2000000, "5/s"]}], "two rates of the same kind"),
        ([{"prefix": "a/", "reportOnly": True}], "Set keys, bytes or writeRate"),
        ([{"prefix": "a", "keys": 1, "eachChild": True}], "End the prefix with a slash"),
        ([{"prefix": "a/", "keys": 1}, {"prefix": "a/", "bytes": 1}], 'the prefix "a/" twice'),
    ],
)
def test_invalid_quotas_fail_with_an_explanation(quotas: list, words: str) -> None:
    assert words in (error_of({"quotas": quotas}) or "")


def test_members_that_follow_etcd_cannot_have_quotas() -> None:
    assert "Set the quotas after the move" in (error_of(QUOTAS, {"follow": {"endpoints": ["http://etcd:2379"]}}) or "")


def test_the_notes_warn_if_prometheus_gets_no_metrics_by_prefix() -> None:
    warning = "WARNING: Prometheus gets no metrics by prefix"
    assert warning in notes(MONITORING, AUTH, ONE_PORT)
    assert warning not in notes(MONITORING, AUTH) + notes(MONITORING, ONE_PORT)


@pytest.mark.parametrize("values", [{}, merged(MUTUAL_TLS, AUTH)], ids=["plain", "mutual-auth"])
def test_the_job_sets_and_replaces_quotas_and_keeps_removed_ones(tmp_path: Path, values: dict) -> None:
    make_certificates(tmp_path)
    rendered = objects(cluster(1), values, QUOTAS)
    with Pod(tmp_path, rendered) as pod:
        pod.wait_until_ready()
        if "auth" in values:
            (auth,) = containers(dict(pods(rendered))[f"{FULLNAME}-auth"])
            assert run_script(auth, pod, tmp_path, SECRETS).returncode == 0
        first = run_job(rendered, pod, tmp_path)
        limits = {"keys": 2000000, "bytes": 500 << 20, "writes_per_second": 100, "bytes_per_second": 1 << 20}
        assert (limits | {"each_child": True, "report_only": False}).items() <= first["/registry/"].items()
        assert {"bytes": 8 << 30, "writes_per_second": 50, "report_only": True}.items() <= first[""].items()
        assert first[UNUSUAL_PREFIX]["keys"] == 0

        upgraded = objects(cluster(1), values, {"quotas": [{"prefix": "/registry/", "keys": 5}]})
        second = run_job(upgraded, pod, tmp_path)
        assert second["/registry/"]["keys"] == 5
        assert "bytes" not in second["/registry/"]
        assert second.keys() == first.keys()
