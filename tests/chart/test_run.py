"""Runs the containers of the chart: one member and the jobs. tests/node covers clusters and backups."""

import shutil

import pytest

from kit.client import Refused, fetch, fetch_json
from support import (
    AUTH, FULLNAME, MUTUAL_TLS, ONE_PORT, PASSWORD, SECRET_TLS, WAIT_SECONDS_MAX, Pod, cluster, containers,
    make_certificates, merged, objects, pods, run_script,
)

SECRETS = {"root-password": PASSWORD}
# ONE_PORT: without a separate port, probes use the client port. If it requires client certificates, they only connect.
VARIANTS = [{}, SECRET_TLS, MUTUAL_TLS, merged(SECRET_TLS, ONE_PORT), merged(MUTUAL_TLS, ONE_PORT)]
VARIANT_NAMES = ["plain", "tls", "mutual", "tls-one-port", "mutual-one-port"]


def one_member(*values):
    return objects(cluster(1), *values)


def container(rendered, pod, name):
    (found,) = [each for each in containers(dict(pods(rendered))[pod]) if each["name"] == name]
    return found


def ask(pod, path, body):
    return fetch_json(f"http://127.0.0.1:{pod.ports['client']}{path}", "POST", body, seconds=WAIT_SECONDS_MAX)


@pytest.fixture
def work(tmp_path):
    make_certificates(tmp_path)
    return tmp_path


@pytest.mark.parametrize("values", VARIANTS, ids=VARIANT_NAMES)
def test_probes_succeed_and_the_member_stops(work, values):
    with Pod(work, one_member(values)) as pod:
        pod.wait_until_ready()
        assert all(pod.probe(name) for name in ("startupProbe", "livenessProbe", "readinessProbe"))
        assert pod.stop() == 0


def test_the_metrics_port_needs_no_certificate(work):
    with Pod(work, one_member(MUTUAL_TLS)) as pod:
        pod.wait_until_ready()
        assert b"etcd_server_has_leader 1" in fetch(f"http://127.0.0.1:{pod.ports['metrics']}/metrics", seconds=WAIT_SECONDS_MAX)
        assert pod.stop() == 0


def test_a_member_uses_its_settings(work):
    values = {"config": {"maxTxnOps": 1, "settings": {"host-whitelist": "127.0.0.1", "max-snapshots": 3}}}
    with Pod(work, one_member(values)) as pod:
        pod.wait_until_ready()
        put = {"request_put": {"key": "Zm9v"}}
        with pytest.raises(Refused, match="too many operations"):
            ask(pod, "/v3/kv/txn", {"success": [put, put]})
        # The log names each setting that only etcd needs.
        assert "max-snapshots" in pod.log_text()
        assert pod.stop() == 0


@pytest.mark.parametrize("values", VARIANTS, ids=VARIANT_NAMES)
def test_helm_test_succeeds(work, values):
    rendered = one_member(values)
    with Pod(work, rendered) as pod:
        pod.wait_until_ready()
        done = run_script(container(rendered, f"{FULLNAME}-test", "test"), pod, work)
        assert done.returncode == 0, done


@pytest.mark.parametrize("values", [{}, SECRET_TLS], ids=["plain", "tls"])
def test_enables_authentication_and_changes_the_password(work, values):
    rendered = one_member(values, AUTH)
    auth = container(rendered, f"{FULLNAME}-auth", "auth")
    with Pod(work, rendered) as pod:
        pod.wait_until_ready()
        assert run_script(auth, pod, work, SECRETS).stdout == "authentication is on, and the password is right\n"
        assert run_script(auth, pod, work, {"root-password": "another"}).returncode != 0
        changed = {"root-password": "another", "previous-password": PASSWORD}
        assert run_script(auth, pod, work, changed).returncode == 0
        done = run_script(container(rendered, f"{FULLNAME}-test", "test"), pod, work, changed)
        assert done.returncode == 0, done
        assert all(pod.probe(name) for name in ("startupProbe", "livenessProbe", "readinessProbe"))


def test_required_tools_are_available():
    assert shutil.which("openssl") and shutil.which("curl")
