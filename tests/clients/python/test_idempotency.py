"""Writes that the client repeats with an idempotency key, and writes to a cluster that refuses keys."""

import asyncio
import pickle
import signal
import time
from types import SimpleNamespace

import pytest
from faults import (
    KEYED,
    LOGIN,
    UNKNOWN,
    UNSUPPORTED,
    WRITE,
    Proxy,
    after,
    hang,
    is_leader,
    lose_request,
    lose_response,
    problem,
    refused,
    respond,
)
from revgate import AsyncClient, Client, OutcomeUnknown
from servers import until

FOREVER = 10_000
OF_1_2 = problem(400, "bad_request", "The parameter 'idempotency_ttl' is unknown.")
NOT_RECORDED = [problem(401, "unauthenticated"), problem(403, "forbidden"), problem(503, "unavailable")]
NOT_RECORDED += [problem(507, "no_space"), problem(507, "quota_exceeded"), respond(404), respond(412), respond(429)]


def increase(client):
    return client.update("n", lambda old: str(int(old or 0) + 1))


def unknown(call, *arguments, **options):
    with pytest.raises(OutcomeUnknown) as caught:
        call(*arguments, **options)
    return caught.value


def give_up(proxy, call=lambda client: client.add("n")):
    """Returns the error of a write that was applied, and whose client was closed before the response."""
    faulty = Client(proxy.url, timeout=60)
    proxy.faults[WRITE] = [lambda handler: (handler.forward(), faulty.close(), hang(handler))]
    return unknown(call, faulty)


def move_clock(monkeypatch, seconds):
    """Simulates a suspended machine, whose monotonic clock stands still."""
    real = time.time
    monkeypatch.setattr(time, "time", lambda: real() + seconds)


def test_each_write_is_one_request_with_a_new_key(proxy):
    client = Client(proxy.url, timeout=60)
    client.put("a", "1"), client.delete("a"), client.add("n"), client.add("n"), client.transaction([{"delete": "n"}])
    assert len(proxy.requests) == len(set(proxy.keys) - {None}) == 5
    client.transaction([{"get": "n"}])
    assert proxy.keys[-1] is None


def test_a_key_asks_for_little_more_than_the_timeout(proxy):
    for timeout, key, life in [(29.5, None, 90), (3600, None, 600), (30, "own", 600)]:
        Client(proxy.url, timeout=timeout).add("n", idempotency_key=key)
        assert f"{KEYED}{life}s " in proxy.requests[-1]


def test_every_write_happens_once_and_returns_its_first_result(client, proxy):
    faulty = Client(proxy.url, timeout=60)

    def despite_faults(write, *arguments, **options):
        proxy.faults[WRITE], first, before = list(UNKNOWN), len(proxy.keys), client.list("").revision
        result = write(*arguments, **options)
        assert not proxy.faults[WRITE] and len(set(proxy.keys[first:]) - {None}) == 1
        assert client.list("").revision == before + 1
        return result

    assert despite_faults(faulty.add, "n") == 1
    assert despite_faults(increase, faulty) == client.get("n")
    assert despite_faults(faulty.transaction, [{"add": "n", "value": 1}]).results[0].text == "3"
    assert despite_faults(faulty.put, "a", "1", if_revision=0) == client.get("a").revision
    assert despite_faults(faulty.delete, "a") is True
    with faulty.lock("job", ttl=600) as lock:
        assert despite_faults(lock.put, "b", "1", if_revision=0) == client.get("b").revision


def test_a_recorded_refusal_settles_an_unknown_outcome(client, proxy):
    faulty = Client(proxy.url, timeout=60)
    client.put("a", "text")
    proxy.faults[WRITE] = [lose_response, after(lambda: client.delete("a"))]
    with refused("not_a_number"):
        faulty.add("a")
    proxy.faults[WRITE] = [lose_response]
    with refused("changed"):
        faulty.put("a", "1", if_revision=1)
    proxy.faults[WRITE] = [lose_response]
    with refused("not_found"):
        faulty.transaction([{"put": "a", "value": "1", "lease": "7"}])
    assert client.get("a") is None


def test_other_refusals_do_not_settle_it(proxy):
    proxy.faults[WRITE] = [lose_response, *NOT_RECORDED]
    assert Client(proxy.url, timeout=60).add("n") == 1
    for fault in [*NOT_RECORDED, UNSUPPORTED, OF_1_2, problem(413, "too_large")]:
        proxy.faults[WRITE] = [lose_request, *[fault] * FOREVER]
        assert unknown(Client(proxy.url, timeout=1).add, "n").idempotency_key
    assert None not in proxy.keys


def test_a_wrong_password_ends_the_repetitions(store, proxy):
    store.enable_auth()

    def change_password(handler):
        lose_response(handler)
        store.admin("auth/user/changepw", name="alice", password="new")

    proxy.faults[WRITE] = [change_password]
    assert unknown(Client(proxy.url, user="alice", password="secret", timeout=60).add, "app/n").idempotency_key
    assert proxy.count(LOGIN) == 2


def test_a_caller_goes_on_with_the_key_of_the_error(client, proxy):
    key = pickle.loads(pickle.dumps(give_up(proxy))).idempotency_key
    assert client.add("n") == 2
    other = Client(proxy.url, timeout=1)
    for fault in (problem(503, "unavailable"), problem(403, "forbidden"), UNSUPPORTED):
        proxy.faults[WRITE] = [fault] * FOREVER
        assert unknown(other.add, "n", idempotency_key=key).idempotency_key == key
    proxy.faults.clear()
    assert Client(proxy.url, timeout=30).add("n", idempotency_key=key) == 1
    assert proxy.count(f"{KEYED}120s ") == len(proxy.requests)
    with refused("idempotency_mismatch"):
        client.add("n", 2, idempotency_key=key)
    assert client.get("n").text == "2"


def test_the_key_of_an_error_is_not_sent_near_the_end_of_its_record(proxy, monkeypatch):
    key, client = give_up(proxy).idempotency_key, Client(proxy.url, timeout=60)
    move_clock(monkeypatch, 60)
    assert client.add("n", idempotency_key=key) == 1
    move_clock(monkeypatch, 45)
    requests, error = len(proxy.requests), unknown(client.add, "n", idempotency_key=key)
    assert (error.code, error.idempotency_key, len(proxy.requests)) == ("expired", key, requests)


@pytest.mark.parametrize("key", [None, "own"])
def test_repetitions_end_before_the_record_does(proxy, monkeypatch, key):
    proxy.faults[WRITE] = [lambda handler: (lose_response(handler), move_clock(monkeypatch, 585))]
    assert unknown(Client(proxy.url, timeout=3600).add, "n", idempotency_key=key).code == "expired"
    assert proxy.count(WRITE) == 1


def test_a_caller_gives_its_own_key(client):
    with client.lock("job", ttl=600) as lock:
        writes = [
            lambda key: client.put("a", "1", idempotency_key=key),
            lambda key: client.delete("a", idempotency_key=key),
            lambda key: client.add("n", idempotency_key=key),
            lambda key: client.transaction([{"add": "n", "value": 1}], idempotency_key=key),
            lambda key: lock.put("b", "1", idempotency_key=key),
            lambda key: lock.transaction([{"add": "n", "value": 1}], idempotency_key=key),
        ]
        for write, key in zip(writes, ["a", '"a"', " a", "a\\", "order 7", "x" * 255], strict=True):
            assert write(key) == write(key)
    assert client.get("n").text == "3"
    for key in ("", "x" * 256, "é", "a\n", 7):
        with pytest.raises(ValueError):
            client.add("n", idempotency_key=key)


def test_asyncio_repeats_writes_and_takes_keys(client, proxy):
    async def use(faulty):
        async with faulty.lock("job", ttl=600) as lock:
            writes = [
                lambda key: faulty.put("a", "1", idempotency_key=key),
                lambda key: faulty.delete("a", idempotency_key=key),
                lambda key: faulty.add("n", idempotency_key=key),
                lambda key: faulty.transaction([{"add": "n", "value": 1}], idempotency_key=key),
                lambda key: lock.put("b", "1", idempotency_key=key),
                lambda key: lock.transaction([{"add": "n", "value": 1}], idempotency_key=key),
            ]
            for write, key in zip(writes, "abcdef", strict=True):
                assert await write(key) == await write(key)
        proxy.faults[WRITE] = list(UNKNOWN)
        assert await faulty.add("n") == 4
        assert await faulty.add("m", idempotency_key=resumed) == 1

    resumed = give_up(proxy, lambda client: client.add("m")).idempotency_key
    asyncio.run(use(AsyncClient(proxy.url, timeout=60)))
    assert (client.get("n").text, client.get("m").text) == ("4", "1")


@pytest.mark.parametrize("refusal", [UNSUPPORTED, OF_1_2], ids=["2.0", "1.2"])
def test_without_keys_a_write_with_an_unknown_outcome_is_sent_once(client, proxy, refusal):
    proxy.faults[KEYED] = [refusal] * FOREVER
    faulty, revision = Client(proxy.url, timeout=60), client.put("a", "1")
    with refused("idempotency_unsupported"):
        faulty.add("n", idempotency_key="own")
    assert faulty.add("n") == 1
    for write in (lambda: faulty.add("n"), lambda: faulty.put("a", "2", if_revision=revision)):
        for fault in UNKNOWN:
            proxy.faults[WRITE] = [fault]
            assert unknown(write).idempotency_key is None
    assert proxy.keys.count(None) == 1 + 2 * len(UNKNOWN) and client.get("n").text == "2"
    assert proxy.count(KEYED) < proxy.keys.count(None)
    proxy.faults.clear()
    until(lambda: faulty.add("n") and proxy.keys[-1], "writes have keys again")


def test_another_bad_request_does_not_end_the_keys(proxy):
    client = Client(proxy.url, timeout=60)
    with refused("bad_request"):
        client.add("n", 1.5)
    assert client.add("n") == 1 and len(proxy.keys) == 2 and all(proxy.keys)


def test_an_update_behind_nginx_survives_a_lost_response(stack, client, store):
    increase(client)
    proxy = stack.enter_context(Proxy(store.url, has_tls=False))
    store.members = [SimpleNamespace(port=proxy.server_port)]
    proxy.faults[WRITE] = [lose_response]
    assert increase(Client(store.proxy("nginx").url, timeout=60)).text == client.get("n").text == "2"


def test_two_attempts_that_hang_leave_time_for_a_third_member(stack, store):
    proxies = [stack.enter_context(Proxy(store.url)) for _ in range(3)]
    for proxy in proxies[:2]:
        proxy.faults[WRITE] = [hang]
    assert Client([proxy.url for proxy in proxies], timeout=9).add("n") == 1


def test_attempts_grow_if_all_members_are_slow(proxy):
    proxy.faults[WRITE] = [after(lambda: time.sleep(5))] * 10
    assert Client(proxy.url, timeout=14.5).add("n") == 1


def test_a_write_survives_a_leader_that_hangs(start):
    store = start(size=3)
    leader, first, second = sorted(store.members, key=lambda member: not is_leader(member))
    client = Client([leader.url, first.url, second.url], timeout=24)
    assert client.add("n") == 1
    leader.child.send_signal(signal.SIGSTOP)
    assert client.add("n") == 2
    leader.child.send_signal(signal.SIGCONT)
    assert Client(leader.url, timeout=60).add("n") == 3
