"""The tokens of docs/authentication.md. src/store/auth/tests/oidc.rs tests their claims."""

import base64
import contextlib
import json
import os
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
from kit.client import b64, send
from kit.issuer import DISCOVERY, Issuer
from kit.launcher import HOST, Member, Process, free_port
from servers import EVENTS, REVGATE, ROOT, basic, call, cli, exchange, lines, open_socket, run, until

WEB = "--service-account shop/web --user root:secret"
USER = "oidc:default:sub:system:serviceaccount:shop:web"


@pytest.fixture
def issuer(tmp_path):
    with Issuer(tmp_path) as running:
        yield running


@pytest.fixture
def bound(start, issuer):
    def start_bound(*flags, size=1):
        store = start(*issuer.flags, *flags, size=size)
        store.enable_auth()
        cli(store.url, f"role bind alice {WEB}")
        return store

    return start_bound


def bearer(token):
    return {"Authorization": f"Bearer {token}"}


def status(store, token, path="kv/app/", *request):
    return send(f"{store.url}/{path}", *request, headers=bearer(token)).status


def test_a_large_token_works_on_every_front_end_and_member(bound, issuer):
    store, token = bound(size=3), issuer.token(groups="g" * 11_750)
    assert 16_200 < len(token) <= 16_384
    password = {"Authorization": "Basic " + b64(f"oidc:{token}")}
    for member in store.members:
        for headers in (bearer(token), password, {**EVENTS, "Cookie": f"token={token}"}):
            assert send(f"{member.url}/kv/app/", headers=headers).status == 200
        socket = open_socket(f"{member.url}/v3/watch", {"Sec-WebSocket-Protocol": f"Bearer, {token}"})
        assert b'"created":true}' in exchange(socket, {"create_request": {"key": "YXBwL2E="}})
        for login in (f"--user=oidc:{token}", f"--auth-jwt-token={token}"):
            etcdctl = ["etcdctl", f"--endpoints={member.url}", "--dial-timeout=60s", "--command-timeout=60s", login]
            lease = run(*etcdctl, "lease", "grant", "600").stdout.split()[1]
            run(*etcdctl, "put", "app/a", "1", f"--lease={lease}")
            run(*etcdctl, "lease", "keep-alive", "--once", lease)
    many = [f"-Hx{number}:1" for number in range(257)]
    assert "more than 256 headers" in run("curl", "--http2-prior-knowledge", *many, f"{store.url}/kv/app/").stdout
    assert USER in cli(store.url, "history app/a --json --user root:secret").stdout
    until(lambda: USER in cli(store.url, "top --json --user root:secret").stdout, "top names the account")


def test_a_refused_token_gets_nothing_and_the_log_says_why(bound, issuer):
    store = bound()
    for claims, expected, reason in [
        ({"sub": "root"}, 403, "no binding"),
        ({"aud": "x"}, 401, "its audience"),
        ({"exp": 1}, 401, "has expired"),
    ]:
        token = issuer.token(**claims)
        for request in [("kv/app/",), ("kv/app/?watch",), ("v3/lease/grant", "POST", {"TTL": 9})]:
            assert status(store, token, *request) == expected
        assert send(f"{store.url}/v3/auth/authenticate", "POST", {"name": "oidc", "password": token}).status >= 400
        until(lambda reason=reason: reason in store.members[0].log_text(), "the log has the reason")
        assert token.split(".")[2] not in store.members[0].log_text()
    store.admin("auth/user/add", name="oidc", password="secret")
    assert store.token("oidc")


def test_bindings_of_others_fail_no_request(bound, issuer):
    store, token = bound(), issuer.token()
    with ThreadPoolExecutor(9) as pool:
        changes = pool.submit(
            lambda: [
                cli(store.url, f"role {verb} alice --subject x --user root:secret") for verb in ["bind", "unbind"] * 15
            ]
        )

        def use(_):
            while not changes.done():
                assert status(store, token, "kv/app/a", "PUT", "1") < 300
                assert status(store, token) == 200

        list(pool.map(use, range(8)))
        changes.result()
    assert "roles" not in store.admin("auth/user/get", name="oidc:default:sub:x")


def test_an_unbind_never_takes_a_role_that_is_bound_at_the_same_time(bound):
    store = bound()
    store.admin("auth/role/add", name="other")
    with ThreadPoolExecutor(2) as pool:
        for number in range(10):
            subject = f"--subject {number} --user root:secret"
            cli(store.url, f"role bind alice {subject}")
            list(pool.map(cli, [store.url] * 2, [f"role unbind alice {subject}", f"role bind other {subject}"]))
            assert store.admin("auth/user/get", name=f"oidc:default:sub:{number}")["roles"] == ["other"]
    # A delete of a binding is never safe, however rarely the two commands meet.
    cli(store.url, f"role unbind other {subject}")
    assert "oidc:default:sub:9" in store.admin("auth/user/list")["users"]


def test_a_tenant_lists_its_own_locks(bound, issuer, tmp_path):
    store = bound()
    for name in ("app/job?ttl=600", "app/forever", "bank/job?ttl=600"):
        assert send(f"{store.url}/lock/{name}", "PUT", "worker", basic("root")).status == 200
    assert send(f"{store.url}/kv/config/0", "PUT", "no lock", basic("root")).status < 300
    cli(store.url, "role grant alice read config/0 --user root:secret")
    (tmp_path / "token").write_text(issuer.token())
    for login, expected in [
        ("--user alice:secret", ["app/forever", "app/job"]),
        (f"--token-file {tmp_path}/token", ["app/forever", "app/job"]),
        ("--user root:secret", ["app/forever", "app/job", "bank/job"]),
    ]:
        done = cli(store.url, f"locks --json {login}")
        names = [json.loads(line)["key"] for line in done.stdout.splitlines()]
        # To root, a key with the name of a lock without a TTL is such a lock.
        assert ([name for name in names if name != "config" or "root" not in login], done.stderr) == (expected, "")


def test_an_issuer_with_two_names_keeps_both_while_one_fails(start, issuer, tmp_path):
    (tmp_path / "new").mkdir()
    with Issuer(tmp_path / "new") as new:
        store = start(f"--oidc-issuer={issuer.url},{new.url}", "--oidc-audience=revgate")
        store.enable_auth()
        cli(store.url, f"role bind alice {WEB}")
        until(lambda: status(store, issuer.token()) == status(store, new.token()) == 200, "both names work")
        assert status(store, new.token(iss=issuer.url)) == status(store, new.token(iss="third")) == 401
        issuer.is_responsive.clear()
        new.rotate()
        until(lambda: status(store, new.token()) == 200, "the new key works")
        assert status(store, issuer.token()) == 200


def test_keys_in_other_forms_work_and_doctor_names_an_unusable_one(bound, issuer, tmp_path):
    [key] = issuer.pages["/keys"]["keys"]
    padded = b64(b"\0" + base64.urlsafe_b64decode(key["n"] + "=="))
    file, other = tmp_path / "keys", key | {"kid": "other"}
    file.write_text(json.dumps({"keys": [other, key | {"n": key["n"][:172]}]}))
    store = bound(f"--oidc-jwks-file={file}")
    doctor = f"{REVGATE} doctor --user root:secret --endpoint {store.url}"
    assert "refused all" not in subprocess.getoutput(doctor)
    assert status(store, issuer.token()) == 401
    report = subprocess.getoutput(doctor)
    assert "refused all" in report and f'key "{key["kid"]}" has 1032 bits' in report
    file.write_text(json.dumps({"keys": [{"kty": "RSA", "e": "AAEAAQ==", "n": padded}]}))
    until(lambda: status(store, issuer.token()) == 200, "the member reads the file again")
    assert "refused all" not in subprocess.getoutput(doctor)


def test_a_watch_ends_with_its_token_or_binding_and_resumes_with_the_next(bound, issuer, tmp_path):
    store, file = bound(), tmp_path / "token"
    store.put("app/before")
    file.write_text(issuer.token(exp=time.time() - 45) + "\r\n", encoding="utf-16")
    command = [REVGATE, "watch", "app/", "--since=1", f"--token-file={file}", f"--endpoint={store.url}"]
    with contextlib.closing(Process(command, tmp_path / "watch.log").start()) as watch:
        watch.wait_ready(lambda: "app/before" in watch.log_text())
        file.write_text(issuer.token())
        # The quiet watch must not resume in compacted history.
        store.admin("kv/compaction", revision=[store.put("other") for _ in range(3)][-1])
        watch.wait_ready(lambda: "token has expired" in watch.log_text())
        store.put("app/after")
        watch.wait_ready(lambda: "app/after" in watch.log_text())
    idle = lines(send(f"{store.url}/v3/watch", "POST", {"create_request": {"key": "YXBwL2E="}}, bearer(issuer.token())))
    assert next(idle)["result"]["created"]
    cli(store.url, f"role unbind alice {WEB}")
    assert next(idle)["error"]["code"] == 14


def test_keys_rotate_and_outlast_their_issuer(bound, issuer, tmp_path):
    (tmp_path / "own").write_text("first\n")
    store, old = bound(f"--oidc-token-file={tmp_path}/own"), issuer.token()
    until(lambda: status(store, old) == 200, "the first key works")
    (tmp_path / "own").write_text("second\n")
    issuer.rotate()
    until(lambda: status(store, issuer.token()) == 200, "the new key works")
    assert (status(store, old), issuer.credential) == (401, "Bearer second")
    issuer.is_responsive.clear()
    until(lambda: status(store, old) and "no response within" in store.members[0].log_text(), "a fetch has failed")
    assert status(store, issuer.token()) == 200
    store.members[0].stop()
    store.start()
    assert status(store, issuer.token()) == status(store, issuer.token(), "kv/app/a", "PUT", "1") == 503
    (tmp_path / "keys").write_text(json.dumps(issuer.pages["/keys"]), encoding="utf-8-sig")
    assert status(bound(f"--oidc-jwks-file={tmp_path}/keys"), issuer.token()) == 200


def test_a_wrong_response_gives_no_keys_and_fails_a_check(bound, issuer):
    good = issuer.pages
    for pages, reason in [
        ({DISCOVERY: good[DISCOVERY] | {"issuer": "other"}}, "names the issuer other"),
        ({DISCOVERY: good[DISCOVERY] | {"jwks_uri": "file:///keys"}}, "without https"),
        ({"/keys": "/moved", "/moved": good["/keys"]}, "status 302"),
        ({"/keys": good["/keys"] | {"more": "x" * 2**20}}, "more than 1048576 bytes"),
    ]:
        issuer.pages = good | pages
        store = bound()
        assert status(store, issuer.token()) == 503
        doctor = f"{REVGATE} doctor --json --user root:secret --endpoint {store.url}"
        until(lambda reason=reason, doctor=doctor: reason in subprocess.getoutput(doctor), reason)


def test_unsafe_flags_are_refused():
    for flags, text in [
        ("--oidc-audience=a", "--oidc-issuer: is missing"),
        ("--oidc-issuer=https://a.example", "--oidc-audience: is needed"),
        ("--oidc-issuer=http://a.example --oidc-audience=a", "https URL"),
        ("--oidc-issuer=https://a.example --oidc-audience=https://a.example", "meant for the issuer"),
    ]:
        assert text in subprocess.getoutput(f"{REVGATE} config print {flags}")


def test_etcd_restores_a_binding_and_a_follower_gets_it_back(bound, start, issuer, tmp_path):
    cli(bound().url, f"snapshot save {tmp_path}/snapshot.db --user root:secret")
    with contextlib.closing(Member([os.environ["ETCD"]], tmp_path / "etcd")) as etcd:
        run("etcdutl", "snapshot", "restore", tmp_path / "snapshot.db", *etcd.identity())
        etcd.start().wait_ready(etcd.is_ready)
        copy, token = start(*issuer.flags, f"--follow={etcd.url}", "--follow-user=root:secret"), issuer.token()
        until(lambda: status(copy, token, "kv/app/a", "PUT", "1") < 300, "the account writes through the copy")
        assert status(copy, token, "kv/other", "PUT", "1") == 403
        cli(etcd.url, f"role unbind alice {WEB}")
        until(lambda: status(copy, token) == 403, "the copy has lost the binding")


def test_a_token_of_a_real_provider_works(start, tmp_path):
    url = f"http://{HOST}:{(port := free_port())}"
    with contextlib.closing(
        Process(["node", ROOT / "tests/web/provider.cjs", str(port)], tmp_path / "log")
    ) as provider:
        provider.start().wait_ready(lambda: call(url + DISCOVERY))
        store = start(f"--oidc-issuer={url}", "--oidc-audience=revgate")
        store.enable_auth()
        cli(store.url, "role bind alice --subject ci --user root:secret")
        form = {**basic("ci"), "Content-Type": "application/x-www-form-urlencoded"}
        token = call(f"{url}/token", "POST", "grant_type=client_credentials", form)["access_token"]
        until(lambda: status(store, token) == 200, "the token works")
        assert status(store, token, "kv/other/") == 403
