"""Tests the values with which the members follow an etcd. Another release of the chart stands in for etcd."""

import json
import shutil
import subprocess
import urllib.error

import kubernetes_validate
import pytest
from support import (
    AUTH,
    FULLNAME,
    MUTUAL_TLS,
    PASSWORD,
    REVGATE,
    WAIT_SECONDS_MAX,
    Pod,
    cluster,
    error_of,
    find,
    free_port,
    make_certificates,
    merged,
    notes,
    objects,
    pods,
    run_script,
    settings,
)

NETWORK = [{"ipBlock": {"cidr": "192.0.2.0/24"}}]


def follow(**values):
    return {"follow": values}


PLAIN = follow(endpoints=["http://etcd:2379"])
TLS = follow(endpoints=["https://etcd-0:2379", "https://etcd-1:2379"], tlsSecret="etcd-client")
CERTIFICATE = follow(clientCertificate=True)
USER = follow(userSecret="etcd-root")


@pytest.mark.parametrize(
    "values, words",
    [
        (follow(endpoints=["etcd:2379"]), "at '/follow/endpoints/0'"),
        (follow(endpoints=["http://etcd"]), "at '/follow/endpoints/0'"),
        (follow(endpoints=["http://root:secret@etcd:2379"]), "at '/follow/endpoints/0'"),
        (follow(endpoints=["http://a:2379", "https://b:2379"]), "mixes http:// and https://"),
        ({"config": {"settings": {"follow-password": "x"}}}, "follow-password, which has a separate value in follow"),
        (follow(readOnly=True), "follow.readOnly is set, but follow.endpoints is empty"),
        (merged(TLS, PLAIN), "follow.endpoints uses no TLS"),
        (merged(TLS, CERTIFICATE, follow(tlsSecret="")), "follow.clientCertificate needs a secret"),
        (merged(PLAIN, follow(egressTo=NETWORK), {"networkPolicy": {"enabled": False}}), "needs networkPolicy.enabled"),
        (merged(PLAIN, AUTH), "the members have no login for etcd"),
    ],
)
def test_invalid_values_fail_with_an_explanation(values, words):
    assert words in (error_of(values) or "")


def test_refuses_to_follow_with_a_restored_store():
    assert "only an empty store can follow etcd" in error_of(PLAIN, {"restore": {"file": "a.db"}})


def test_renders_without_the_defaults_that_earlier_charts_lack():
    assert find(objects({"follow": None}), "StatefulSet") == find(objects(), "StatefulSet")
    without_defaults = follow(readOnly=None, tlsSecret=None, clientCertificate=None, userSecret=None, egressTo=None)
    assert find(objects(PLAIN, without_defaults), "StatefulSet") == find(objects(PLAIN), "StatefulSet")


def test_renders_the_settings_of_the_members():
    assert settings(objects(PLAIN)) == {**settings(objects()), "follow": "http://etcd:2379"}
    assert settings(objects(TLS, CERTIFICATE, USER, follow(readOnly=True))) == {
        **settings(objects()),
        "follow": "https://etcd-0:2379,https://etcd-1:2379",
        "follow-read-only": True,
        "follow-cacert": "/etc/revgate/follow/ca.crt",
        "follow-cert": "/etc/revgate/follow/tls.crt",
        "follow-key": "/etc/revgate/follow/tls.key",
    }


@pytest.mark.parametrize("values, files", [({}, ["ca.crt"]), (CERTIFICATE, ["ca.crt", "tls.crt", "tls.key"])])
def test_members_get_only_the_keys_of_the_secrets_that_they_use(values, files):
    rendered = objects(TLS, USER, values, follow(egressTo=NETWORK))
    for kind in "StatefulSet", "NetworkPolicy":
        kubernetes_validate.validate(find(rendered, kind), "1.37", strict=True)
    pod = dict(pods(rendered))[FULLNAME]
    (container,) = pod["containers"]
    (secret,) = (volume["secret"] for volume in pod["volumes"] if volume["name"] == "follow-tls")
    assert (secret["secretName"], [item["path"] for item in secret["items"]]) == ("etcd-client", files)
    assert {"name": "follow-tls", "mountPath": "/etc/revgate/follow", "readOnly": True} in container["volumeMounts"]
    assert {each["name"]: each["valueFrom"] for each in container["env"] if "FOLLOW" in each["name"]} == {
        "REVGATE_FOLLOW_USER": {"secretKeyRef": {"name": "etcd-root", "key": "username"}},
        "REVGATE_FOLLOW_PASSWORD": {"secretKeyRef": {"name": "etcd-root", "key": "password"}},
    }


@pytest.mark.parametrize(
    "values, rule",
    [
        (TLS, {"ports": [{"port": 2379}]}),
        (follow(endpoints=["http://[2001:db8::1]:2379", "http://b:80"]), {"ports": [{"port": 2379}, {"port": 80}]}),
        (merged(PLAIN, follow(egressTo=NETWORK)), {"ports": [{"port": 2379}], "to": NETWORK}),
    ],
)
def test_the_network_policy_opens_the_ports_of_etcd(values, rule):
    others = find(objects(), "NetworkPolicy")["spec"]["egress"]
    assert find(objects(values), "NetworkPolicy")["spec"]["egress"] == [*others, rule]


def test_members_find_each_other_before_they_are_ready():
    rendered = objects(PLAIN)
    spec = find(rendered, "StatefulSet")["spec"]
    assert spec["podManagementPolicy"] == "Parallel"
    assert find(rendered, "Service", spec["serviceName"])["spec"]["publishNotReadyAddresses"] is True


def test_no_job_changes_the_users_of_etcd():
    rendered = objects(PLAIN, USER, AUTH)
    assert [each["kind"] for each in rendered if each["metadata"]["name"] == f"{FULLNAME}-auth"] == ["Secret"]


def test_the_notes_explain_the_move_and_suggest_no_write():
    assert "migrate" not in notes() and "-X PUT" in notes()
    text = notes(PLAIN)
    assert "forward writes to it" in text and "-X PUT" not in text
    assert "revgate migrate finish --endpoint http://localhost:2379\n" in text
    assert "and refuse writes" in notes(PLAIN, follow(readOnly=True))
    assert "then need auth.enabled" in notes(PLAIN, USER)
    assert "neither enables authentication" in notes(PLAIN, USER, AUTH)


def test_only_the_readiness_probe_fails_before_the_first_copy(tmp_path):
    with Pod(tmp_path, objects(cluster(1), follow(endpoints=[f"http://127.0.0.1:{free_port()}"]))) as pod:
        pod.wait_ready(lambda: pod.probe("startupProbe"))
        pod.wait_ready(lambda: migrate(pod, "status")["state"] == "copying")
        assert pod.probe("livenessProbe")
        with pytest.raises(urllib.error.HTTPError, match="503"):
            pod.probe("readinessProbe")


def migrate(pod, *arguments):
    command = [REVGATE, "migrate", *arguments, "--json", "--endpoint", f"http://127.0.0.1:{pod.ports['client']}"]
    done = subprocess.run(command, capture_output=True, text=True, timeout=WAIT_SECONDS_MAX)
    assert done.stdout, done
    return json.loads(done.stdout)


def run_job(rendered, name, pod, work):
    (container,) = dict(pods(rendered))[f"{FULLNAME}-{name}"]["containers"]
    done = run_script(container, pod, work, {"root-password": PASSWORD})
    assert done.returncode == 0, done


def test_follows_with_a_certificate_and_a_user_and_continues_without_the_values(tmp_path):
    old, new = tmp_path / "old", tmp_path / "new"
    make_certificates(old)
    shutil.copytree(old / "etc" / "tls", new / "etc" / "follow")
    root = ["--user", "root", "--password", PASSWORD]
    rendered = objects(cluster(1), MUTUAL_TLS, AUTH)
    with Pod(old, rendered) as source:
        source.wait_until_ready()
        run_job(rendered, "auth", source, old)
        values = follow(endpoints=[f"https://127.0.0.1:{source.ports['client']}"], readOnly=True)
        rendered = objects(cluster(1), AUTH, TLS, CERTIFICATE, USER, values)
        with Pod(new, rendered, {"username": "root", "password": PASSWORD}) as pod:
            pod.wait_until_ready()
            run_job(rendered, "test", pod, new)
            status = migrate(pod, "status", *root)
            assert (status["state"], status["is_read_only"]) == ("following", True)
        rendered = objects(cluster(1), AUTH, TLS, CERTIFICATE, USER, values, follow(readOnly=False))
        with Pod(new, rendered, {"username": "root", "password": PASSWORD}) as pod:
            pod.wait_until_ready()
            assert migrate(pod, "finish", "--yes", *root)["state"] == "finished"
    rendered = objects(cluster(1), AUTH)
    with Pod(new, rendered) as pod:
        pod.wait_until_ready()
        run_job(rendered, "auth", pod, new)
        run_job(rendered, "test", pod, new)
