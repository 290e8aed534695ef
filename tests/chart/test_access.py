"""Tests who may use the store: the decision in the values, the generated password, and the login in the notes."""

import os
import re
import subprocess

import pytest
import yaml
from kit.client import b64, send, unb64, until
from parent import of_kind, render
from support import (
    AUTH,
    FULLNAME,
    MUTUAL_TLS,
    NAMESPACE,
    OPEN,
    PASSWORD,
    ROOT,
    SECRET_TLS,
    WAIT_SECONDS_MAX,
    HelmError,
    Pod,
    cluster,
    error_of,
    find,
    make_certificates,
    merged,
    notes,
    objects,
    pods,
)

UNDECIDED = {"auth": {"allowAnonymous": False}}
GENERATED = {"auth": {"enabled": True}}
FOLLOW = {"follow": {"endpoints": ["https://etcd:2379"], "tlsSecret": "etcd", "clientCertificate": True}}
VARIABLE = "REVGATE_ALLOW_ANONYMOUS"
SECRET = "shop-store-auth"


def opt_outs(rendered):
    (container,) = dict(pods(rendered))[FULLNAME]["containers"]
    return [(each["name"], each["value"]) for each in container["env"] if "ANONYMOUS" in each["name"]]


def upgrade(installed, *values):
    return render({"store": merged(UNDECIDED, *values)}, installed=installed, flags=["--is-upgrade"])


def secret_of(rendered):
    return find(rendered, "Secret", SECRET)


@pytest.mark.parametrize(
    "values",
    [
        {},
        {"auth": {"allowAnonymous": None}},
        SECRET_TLS,
        {"service": {"type": "LoadBalancer"}},
        {"networkPolicy": {"allowExternal": False}},
        FOLLOW,
    ],
)
def test_refuses_values_that_do_not_say_who_may_use_the_store(values):
    error = error_of(UNDECIDED, values)
    for way in "auth.enabled=true", "tls.client.clientCertAuth=true", "auth.allowAnonymous=true":
        assert f"set {way}" in error


def test_the_default_values_make_no_decision():
    auth = yaml.safe_load((ROOT / "charts/revgate/values.yaml").read_text())["auth"]
    assert (auth["enabled"], auth["allowAnonymous"]) == (False, False)


def test_an_open_release_learns_the_one_value_that_keeps_it_open():
    installed = of_kind(render(), "StatefulSet")
    with pytest.raises(HelmError, match=r"set store\.auth\.allowAnonymous=true\. If the installed release"):
        upgrade(installed)
    assert upgrade(installed, OPEN)


@pytest.mark.parametrize("values", [{}, OPEN])
def test_a_closed_release_does_not_open_by_forgotten_values(values):
    with pytest.raises(HelmError, match="the installed release has authentication"):
        upgrade(of_kind(render({"store": GENERATED}), "StatefulSet"), values)


def test_only_an_open_store_gets_the_opt_out_and_gets_it_as_a_variable():
    for values in {}, SECRET_TLS, FOLLOW, {"extraEnv": [{"name": VARIABLE, "value": "true"}]}:
        rendered = objects(OPEN, values)
        assert opt_outs(rendered) == [(VARIABLE, "true")]
        assert "allow-anonymous" not in str(rendered), "the image of 1.2 refuses an unknown flag or key"
    for values in GENERATED, MUTUAL_TLS, merged(FOLLOW, AUTH), merged(FOLLOW, MUTUAL_TLS):
        assert opt_outs(objects(values)) == opt_outs(objects(OPEN, values)) == []
    assert "auth.allowAnonymous has no effect" in notes(OPEN, AUTH)
    assert "allowAnonymous" not in notes(OPEN) + notes(AUTH)
    assert "Set auth.allowAnonymous instead" in error_of({"config": {"settings": {"allow-anonymous": True}}})


def test_a_follower_gets_no_generated_password():
    assert "needs the password of etcd's root" in error_of(FOLLOW, GENERATED)


def test_each_installation_generates_its_own_password():
    first, second = (secret_of(render({"store": GENERATED}, installed=[])) for _ in range(2))
    assert re.fullmatch(r"\w{32}", unb64(first["data"]["root-password"]).decode())
    assert first["data"] != second["data"]
    assert first["metadata"]["annotations"]["helm.sh/resource-policy"] == "keep"


def test_the_generated_password_outlasts_upgrades_and_a_new_installation():
    installed = of_kind(render({"store": GENERATED}), "StatefulSet", "Secret")
    secret = secret_of(installed)
    assert secret_of(upgrade(installed, GENERATED)) == secret
    assert secret_of(render({"store": GENERATED}, installed=[secret])) == secret
    renamed = secret_of(upgrade(installed, GENERATED, {"auth": {"existingSecretKey": "password"}}))
    assert renamed["data"] == {"password": secret["data"]["root-password"]}


def test_forgotten_values_do_not_replace_a_chosen_password():
    installed = of_kind(render({"store": AUTH}), "StatefulSet", "Secret")
    assert secret_of(upgrade(installed, GENERATED))["data"] == {"root-password": b64(PASSWORD)}
    own = {"auth": {"enabled": True, "existingSecret": "own"}}
    installed = of_kind(render({"store": own}), "StatefulSet", "Secret")
    assert SECRET not in [each["metadata"]["name"] for each in of_kind(upgrade(installed, own), "Secret")]
    with pytest.raises(HelmError, match=r"Set auth\.existingSecret=own"):
        upgrade(installed, GENERATED)


def test_the_first_response_of_a_member_is_a_refusal(tmp_path):
    with Pod(tmp_path, objects(cluster(1), GENERATED)) as pod:
        url = f"http://127.0.0.1:{pod.ports['client']}/kv/key"
        response = until(lambda: send(url, "PUT", "value"), "the member responds", tolerate=ConnectionRefusedError)
        assert response.status == 401


@pytest.mark.parametrize(
    "values",
    [OPEN, GENERATED, merged(SECRET_TLS, GENERATED), MUTUAL_TLS, merged(MUTUAL_TLS, GENERATED)],
    ids=["open", "password", "tls", "certificate", "both"],
)
def test_the_requests_of_the_notes_can_be_pasted(tmp_path, values):
    make_certificates(tmp_path, f"DNS:{FULLNAME}.{NAMESPACE}.svc.cluster.local")
    (tmp_path / "etc/tls/root-password").write_text(f"{PASSWORD}\r\n")
    # The last argument is jsonpath={.data.KEY}.
    kubectl = r"""kubectl() { base64 <"etc/tls/$(sed -E 's/.*data\.(.*)}/\1/; s/\\//' <<<"${!#}")"; }"""
    commands = re.findall(r"^  (.*)", notes(values).split("another terminal:")[1].split("To test")[0], re.MULTILINE)
    with Pod(tmp_path, objects(cluster(1), values)) as pod:
        pod.wait_until_ready()
        script = "\n".join([kubectl, *commands]).replace("localhost:2379", f"127.0.0.1:{pod.ports['client']}")
        options = {"cwd": tmp_path, "env": {"PATH": os.environ["PATH"]}, "timeout": WAIT_SECONDS_MAX}
        done = subprocess.run(["bash", "-euo", "pipefail", "-c", script], capture_output=True, text=True, **options)
    shown = f"{PASSWORD}\n" if values in (GENERATED, merged(SECRET_TLS, GENERATED)) else ""
    assert done.returncode == 0 and done.stdout.endswith(f"hello{shown}"), done
    assert [file.stat().st_mode & 0o77 for file in tmp_path.glob("*.key")] in ([], [0])
