"""The calls of the client, without faults."""

import os
import pickle
import ssl
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
import revgate
from faults import after, leases, names, refused
from kit.launcher import HOST, Member
from revgate import Client, Entry
from servers import REVGATE, ROOT, cli
from tls import make_certificate


def test_conditions_decide_a_put_and_a_delete(client):
    assert client.get("a") is None
    first = client.put("a", "é", if_revision=0)
    assert client.get("a") == Entry("a", "é".encode(), first, first, 1, None)
    assert client.get("a").text == "é"
    for revision in (0, first + 1):
        with refused("changed"):
            client.put("a", "2", if_revision=revision)
        with refused("changed") as caught:
            client.delete("a", if_revision=revision)
    error = pickle.loads(pickle.dumps(caught.value))
    assert (error.status, error.problem["failed"][0]["revision"]) == (412, first)
    assert client.delete("a", if_revision=client.put("a", b"\xff", if_revision=first)) is True
    assert client.delete("a") is False


def test_unusual_names_reach_their_own_key_behind_a_proxy_with_a_path(store):
    client = Client(store.proxy("nginx").url + "/")
    keys = ["..", "a/../b", "//a//b", "100%", "%2F", "a?b=c&d", "#", "a+b c", "ü😀", "\n", "\0"]
    for key in keys:
        client.put(key, key)
        with client.lock(f"lock{key}", wait=0) as lock:
            assert names(client, f"lock{key}") == [lock.key]
    assert [client.get(key).text for key in keys] == keys
    for key in ("a/", "", "a\udcff"):
        for write in (client.delete, client.add, lambda key: client.put(key, "1"), lambda key: client.hold(key, "1")):
            with refused("bad_request"):
                write(key)
    assert names(client) == sorted(keys)


def test_values_keep_their_bytes_up_to_the_limit_of_the_server(client):
    for value in (b"", bytes(range(256)), bytes(1_500_000)):
        client.put("a", value)
        assert client.get("a").value == value
    with refused("too_large"):
        client.put("a", bytes(9_000_000))
    with pytest.raises(TypeError):
        client.put("a", 5)


def test_add_is_exact_and_sets_a_ttl_only_on_a_new_key(client):
    assert client.add("n", 2**62 + 1) == 2**62 + 1
    assert client.add("n", -2, ttl=60) == 2**62 - 1
    with refused("not_a_number"):
        client.add("n", 2**63 - 1)
    with refused("bad_request"):
        client.add("n", 1.5)
    assert client.add("new", ttl=60.5) == 1
    assert [bool(client.get(key).lease) for key in ("n", "new")] == [False, True]


def test_update_keeps_a_lease_unless_it_has_a_ttl(client, store):
    created = client.update("a", lambda old: repr(old), ttl=60)
    assert created == client.get("a") and created.text == "None"
    kept = client.update("a", lambda old: old + b"!")
    assert kept == client.get("a") and kept.lease == created.lease
    replaced = client.update("a", lambda old: old, ttl=90)
    assert replaced == client.get("a") and replaced.lease != created.lease
    assert leases(store) == [replaced.lease]


def test_concurrent_updates_all_count(client):
    with ThreadPoolExecutor(8) as threads:
        written = threads.map(lambda _: client.update("n", lambda old: str(int(old or 0) + 1)), range(80))
    assert sorted(int(entry.value) for entry in written) == list(range(1, 81))


def test_an_update_that_always_conflicts_is_refused(client, store):
    with refused("changed"):
        Client(store.url, timeout=2).update("a", lambda _: str(client.put("a", "other")))
    assert client.get("a").text == "other"


def test_a_transaction_returns_entries(client):
    steps = [{"put": "d/a", "value": b"\xff"}, {"add": "n", "value": 2}, {"get": "d/"}, {"get": "x"}, {"delete": "y"}]
    revision, results = client.transaction(steps, [{"key": "d/", "exists": False}])
    assert results == [{}, client.get("n"), {"keys": [client.get("d/a")]}, None, {"deleted": 0}]
    assert revision == client.get("n").revision
    with refused("changed"):
        client.transaction([{"delete": "n"}], [{"key": "d/a", "value": b"\xfe"}])
    assert client.transaction([{"delete": "n"}], [{"key": "d/a", "value": b"\xff"}]).results == [{"deleted": 1}]


@pytest.mark.parametrize("compacts", [False, True])
def test_all_pages_of_a_list_have_one_revision(client, store, proxy, compacts):
    for key in "abc":
        before = client.put(f"+ &/{key}", bytes(600_000))

    def change():
        revision = client.transaction([{"delete": "+ &/a"}, {"delete": "+ &/c"}]).revision
        if compacts:
            cli(store.url, f"compact {revision}")

    proxy.faults["continue="] = [after(change)]
    entries, revision = Client(proxy.url).list("+ &/")
    assert proxy.count("continue=") == 1
    found = "".join(entry.key[-1] for entry in entries)
    assert (found, revision) == (("b", before + 1) if compacts else ("abc", before))


def test_a_connection_is_not_shared_with_a_forked_child(proxy):
    client, ports = Client(proxy.url), []
    proxy.faults["GET"] = [lambda handler: (ports.append(handler.client_address[1]), handler.pass_on())] * 2
    client.get("a")
    if (child := os.fork()) == 0:
        try:
            client.get("a")
        finally:
            os._exit(0)
    os.waitpid(child, 0)
    assert len(set(ports)) == 2


def test_https_needs_a_trusted_certificate(stack, tmp_path):
    certificate, key = make_certificate(tmp_path)
    member = Member([REVGATE, "serve", f"--cert-file={certificate}", f"--key-file={key}"], tmp_path / "m", "https")
    stack.callback(member.close)
    by_file = Client(member.url, tls=certificate, timeout=60)
    member.start()
    assert by_file.add("n") == 1
    by_context = Client(member.url, tls=ssl.create_default_context(cafile=certificate))
    assert [by_context.add("n"), by_context.add("n")] == [2, 3]
    assert next(by_context.mirror("")).keys == {"n": b"3"}
    with refused("too_large"):
        by_context.put("a", bytes(9_000_000))
    with refused("unreachable") as caught:
        Client(member.url, timeout=1).add("n")
    assert "CERTIFICATE_VERIFY_FAILED" in str(caught.value)
    assert by_context.get("n").text == "3"
    member.kill()
    member.start()
    assert by_file.add("n") == 4


def test_settings_without_an_effect_are_errors():
    url = f"http://{HOST}:1"
    cases = [{"user": "a"}, {"password": "SECRET"}, {"token": "SECRET", "token_file": "f"}, {"token": "SECRET\nx"}]
    cases += [{"timeout": 0}, {"timeout": None}, {"tls": "ca.crt"}, {"endpoints": []}, {"endpoints": f"{url},"}]
    cases += [{"endpoints": text} for text in (f"http://a:SECRET@{HOST}", f"ws://{HOST}", f"{url}?a", f"{HOST}:x")]
    for case in cases:
        with pytest.raises(ValueError) as caught:
            Client(**{"endpoints": url, **case})
        assert "SECRET" not in str(caught.value)
    client = Client(url)
    for call in (lambda: client.hold("a", "", ttl=0), lambda: client.lock("a", wait=-1)):
        with pytest.raises(ValueError):
            call()


def test_wrong_arguments_are_named(client):
    for call, text in [
        (lambda: client.transaction({"put": "a", "value": ""}), "lists of dictionaries"),
        (lambda: client.transaction([], {"key": "a", "exists": True}), "lists of dictionaries"),
        (lambda: client.put(b"a", ""), "a key is str"),
        (lambda: client.delete("a/"), r"call transaction\(\[{'delete': 'a/'}]\)"),
        (lambda: client.hold("a", "", ttl=None), "ttl must"),
        (lambda: client.watch("a", stop=True), "threading.Event"),
        (lambda: Client(f"https://{HOST}", tls="missing.crt"), "missing.crt"),
    ]:
        with pytest.raises(Exception, match=text):
            call()


def test_programs_are_type_checked_against_the_installed_package(tmp_path):
    assert ROOT not in Path(revgate.__file__).parents
    (tmp_path / "good.py").write_text((ROOT / "examples/elected_registry.py").read_text())
    (tmp_path / "bad.py").write_text("import revgate\n\nrevgate.Client('').put('a', 1)\n")
    command = [sys.executable, "-m", "mypy", "--strict", "--no-error-summary", "good.py", "bad.py"]
    errors = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True).stdout.splitlines()
    assert len(errors) == 1 and errors[0].startswith("bad.py:3:"), errors
