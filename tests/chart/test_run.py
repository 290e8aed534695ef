"""Runs the containers of the chart: one member and the jobs. tests/kubernetes covers clusters."""

import json
import shutil
import subprocess
import urllib.error
import urllib.request

import pytest

from support import (
    AUTH, BACKUP, FULLNAME, MUTUAL_TLS, ONE_PORT, PASSWORD, REVGATE, SECRET_TLS, WAIT_SECONDS_MAX, Pod, cluster, containers,
    environment, expanded, make_certificates, merged, objects, pods, run_script,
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
    request = urllib.request.Request(f"http://127.0.0.1:{pod.ports['client']}{path}", json.dumps(body).encode())
    with urllib.request.urlopen(request, timeout=WAIT_SECONDS_MAX) as response:
        return json.load(response)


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
        with urllib.request.urlopen(f"http://127.0.0.1:{pod.ports['metrics']}/metrics", timeout=WAIT_SECONDS_MAX) as response:
            assert b"etcd_server_has_leader 1" in response.read()
        assert pod.stop() == 0


def test_a_member_uses_its_settings(work):
    values = {"config": {"maxTxnOps": 1, "settings": {"host-whitelist": "127.0.0.1", "max-snapshots": 3}}}
    with Pod(work, one_member(values)) as pod:
        pod.wait_until_ready()
        put = {"request_put": {"key": "Zm9v"}}
        with pytest.raises(urllib.error.HTTPError) as refused:
            ask(pod, "/v3/kv/txn", {"success": [put, put]})
        assert b"too many operations" in refused.value.read()
        # The log names each setting that only etcd needs.
        assert "max-snapshots" in pod.log_text()
        assert pod.stop() == 0


def test_a_restarted_member_keeps_its_identity(work):
    rendered, members = one_member(), []
    for _ in range(2):
        with Pod(work, rendered) as pod:
            pod.wait_until_ready()
            members.append(ask(pod, "/v3/cluster/member/list", {})["members"])
            assert pod.stop() == 0
    assert members[0] == members[1]
    (member,) = members[0]
    assert member["name"] == f"{FULLNAME}-0"
    assert member["clientURLs"] == [f"http://{FULLNAME}-0.{FULLNAME}-headless.prod.svc.cluster.local:2379"]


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
        first, second = (run_script(auth, pod, work, SECRETS) for _ in range(2))
        assert first.returncode == 0 and first.stdout.endswith("authentication is on\n"), first
        assert second.returncode == 0 and second.stdout == "authentication is on, and the password is right\n", second
        assert run_script(auth, pod, work, {"root-password": "another"}).returncode != 0
        changed = {"root-password": "another", "previous-password": PASSWORD}
        assert run_script(auth, pod, work, changed).returncode == 0
        done = run_script(container(rendered, f"{FULLNAME}-test", "test"), pod, work, changed)
        assert done.returncode == 0, done
        assert all(pod.probe(name) for name in ("startupProbe", "livenessProbe", "readinessProbe"))


def save(rendered, pod, work, job):
    """Runs the containers that save and check a backup, for a job with this name."""
    for name in ("save", "check"):
        each = container(rendered, f"{FULLNAME}-backup", name)
        variables = environment(each, job, SECRETS)
        arguments = [expanded(argument, variables).replace("/backup", f"{work}/backup") for argument in each["args"]]
        for variable, value in variables.items():
            variables[variable] = value.replace("/etc/revgate", f"{work}/etc")
        if "REVGATE_ENDPOINT" in variables:
            scheme = variables["REVGATE_ENDPOINT"].split(":")[0]
            variables["REVGATE_ENDPOINT"] = f"{scheme}://127.0.0.1:{pod.ports['client']}"
        done = subprocess.run([REVGATE, *arguments], env=variables, capture_output=True, text=True, timeout=WAIT_SECONDS_MAX)
        assert done.returncode == 0, done


def test_saves_checks_and_prunes_backups(work):
    rendered = one_member(SECRET_TLS, AUTH, BACKUP, {"backup": {"keep": 2}})
    kept = work / "backup"
    kept.mkdir()
    with Pod(work, rendered) as pod:
        pod.wait_until_ready()
        assert run_script(container(rendered, f"{FULLNAME}-auth", "auth"), pod, work, SECRETS).returncode == 0
        for number in (29000001, 29000002, 29000003):
            save(rendered, pod, work, f"{FULLNAME}-backup-{number}")
        (kept / "other-file.db").touch()
        prune = container(rendered, f"{FULLNAME}-backup", "prune")
        prune["env"][0]["value"] = str(kept)
        done = run_script(prune, pod, work)
        assert done.returncode == 0, done
    left = sorted(path.name for path in kept.iterdir())
    assert left == [f"{FULLNAME}-backup-29000002.db", f"{FULLNAME}-backup-29000003.db", "other-file.db"]


def test_required_tools_are_available():
    assert shutil.which("openssl") and shutil.which("curl")
