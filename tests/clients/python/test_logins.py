"""Passwords, tokens and token files."""

import asyncio
import time
import traceback
from concurrent.futures import ThreadPoolExecutor
from functools import partial

import pytest
from faults import LOGIN, after, has_threads, lose_response, refused, respond
from revgate import AsyncClient, Client, Mirror
from servers import until


@pytest.fixture
def store(start):
    store = start()
    store.enable_auth()
    return store


def change_password(store, password):
    """Also ends the tokens of the user."""
    store.admin("auth/user/changepw", name="alice", password=password)


def test_a_wrong_password_is_sent_once_by_each_call(proxy):
    password = "not the secret"
    client = Client(proxy.url, user="alice", password=password)
    calls = [client.get, client.list, client.add, client.delete, client.lock, lambda key: client.hold(key, "")]
    calls += [lambda key: client.update(key, bytes), lambda key: next(client.mirror(key))]
    for call in calls:
        with refused("unauthenticated") as caught:
            call("app/a")
        assert password not in "".join(traceback.format_exception(caught.value)) + repr([caught.value, client])
    assert len(proxy.requests) == proxy.count(LOGIN) == len(calls)


def test_calls_that_wait_for_a_login_share_its_refusal(proxy):
    async def add(client):
        return await asyncio.gather(*(client.add("app/n") for _ in range(5)), return_exceptions=True)

    errors = asyncio.run(add(AsyncClient(proxy.url, user="alice", password="wrong", timeout=600)))
    assert [error.code for error in errors] == ["unauthenticated"] * 5
    assert proxy.count(LOGIN) == 1


def test_concurrent_calls_share_one_login(store, proxy):
    client = Client(proxy.url, user="alice", password="secret", timeout=60)
    for logins in (1, 2):
        with ThreadPoolExecutor(20) as threads:
            assert len(set(threads.map(client.add, ["app/n"] * 20))) == 20
        assert proxy.count(LOGIN) == logins
        change_password(store, "secret")
    assert client.get("app/n").text == "40"


def test_a_failed_login_is_repeated_and_leaves_no_doubt_about_a_write(proxy):
    proxy.faults[LOGIN] = [lose_response, respond(502)]
    assert Client(proxy.url, user="alice", password="secret").add("app/n") == 1
    proxy.faults[LOGIN] = [respond(502)] * 1000
    with refused("unreachable"):
        Client(proxy.url, user="alice", password="secret", timeout=0.3).add("app/n")


def test_a_login_may_take_more_than_the_share_of_one_attempt(proxy):
    proxy.faults[LOGIN] = [after(lambda: time.sleep(5))] * 10
    assert Client(proxy.url, user="alice", password="secret", timeout=14.5).add("app/n") == 1


def test_a_password_is_used_once_the_server_needs_it(start):
    store = start()
    client = Client(store.url, user="alice", password="secret")
    with client.hold("app/held", "1", ttl=60) as held:
        store.enable_auth()
        held.set("2")
    assert client.get("app/held") is None


def test_a_token_has_the_permissions_of_its_user(store):
    client = Client(store.url, token=store.token("alice"))
    with client.lock("app/lock") as lock, client.hold("app/held", "1"):
        assert lock.put("app/a", "1") == client.get("app/a").revision
    for call in (client.add, client.lock, lambda key: next(client.mirror(key))):
        with refused("forbidden"):
            call("other")
    change_password(store, "secret")
    for call in (client.get, lambda key: next(client.mirror(key)), Client(store.url).get):
        with refused("unauthenticated"):
            call("app/a")


def test_a_token_file_is_read_again(store, proxy, tmp_path):
    file = tmp_path / "token"
    client = Client(proxy.url, token_file=file)
    with refused("unauthenticated"):
        client.get("app/a")

    def rotate():
        change_password(store, "secret")
        file.write_text(store.token("alice") + "\n")

    rotate()
    proxy.faults["POST"] = [after(rotate)]
    assert client.add("app/n") == 1
    states = Client(store.url, token_file=file).mirror("app/")
    assert not next(states).stale
    change_password(store, "secret")
    assert any("unauthenticated" in (state.stale or "") for state in states)
    rotate()
    assert any(not state.stale for state in states)


def test_only_the_mirror_of_a_client_gives_up_after_a_new_password(store):
    passwords = ["secret"]
    of_client = Client(store.url, user="alice", password="secret").mirror("app/")
    alone = iter(Mirror(store.url, "app/", lambda: ("alice", passwords[-1])))
    assert not next(of_client).stale and not next(alone).stale
    change_password(store, "secret")
    revision = store.put("app/a")
    assert any(state.revision >= revision and not state.stale for state in of_client)
    change_password(store, "new")
    with refused("unauthenticated"):
        list(of_client)
    assert any("authentication failed" in (state.stale or "") for state in alone)
    passwords.append("new")
    assert any(not state.stale for state in alone)


@pytest.mark.parametrize("keep", [Client.lock, partial(Client.hold, value="")])
def test_renewals_end_after_a_wrong_password(store, proxy, keep, caplog):
    with keep(Client(proxy.url, user="alice", password="secret"), "app/a", ttl=2):
        change_password(store, "new")
        until(lambda: not has_threads(), "the renewals end")
    assert proxy.count(LOGIN) == 2
    assert "unauthenticated" in caplog.text and "secret" not in caplog.text
