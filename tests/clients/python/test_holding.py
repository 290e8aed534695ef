"""Held keys and locks."""

import signal
import subprocess
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
import tls
from faults import (
    KEYED,
    RENEWAL,
    UNSUPPORTED,
    WRITE,
    hang,
    has_threads,
    is_leader,
    leases,
    lose_request,
    lose_response,
    names,
    refused,
    respond,
    revoke_all,
    trickle,
)
from kit.launcher import WAIT_SECONDS_MAX
from revgate import Client, OutcomeUnknown, RevgateError
from servers import until

# A TTL that outlasts each test, so that no expiry can hide a leftover.
LONG = 600


def assert_nothing_left(client, store):
    assert names(client) == []
    until(lambda: not leases(store) and not has_threads(), "leases and threads end", seconds=30)


def test_a_key_and_a_lock_outlive_their_ttl_despite_failed_renewals(client, store, proxy):
    faulty = Client(proxy.url)
    proxy.faults[RENEWAL] = [lose_request, respond(502), hang]
    with faulty.hold("a", "1", ttl=4) as held, faulty.lock("job", ttl=4) as lock:
        created = client.get("a").created
        client.put("clock", "", ttl=4)
        until(lambda: client.get("clock") is None, "the TTL has passed")
        held.set(b"2")
        assert (client.get("a").text, client.get("a").created) == ("2", created)
        assert not lock.lost.is_set() and client.get(lock.key)
    held.release()
    with refused("released"):
        held.set("3")
    assert lock.lost.is_set()
    assert_nothing_left(client, store)


def test_a_held_key_returns_after_its_expiry_but_yields_to_another_client(client, store, proxy):
    with Client(proxy.url).hold("a", "1", ttl=2) as held:
        held.set("2")
        with refused("too_large"):
            held.set(bytes(2_000_000))
        revoke_all(store)
        assert until(lambda: client.get("a"), "the key returns").text == "2"
        revision, reads = client.put("a", "other"), proxy.count("GET")
        until(lambda: proxy.count("GET") >= reads + 2, "the holder has seen the other value")
        assert client.get("a").revision == revision
        client.delete("a")
        assert until(lambda: client.get("a"), "the key returns").text == "2"
    assert_nothing_left(client, store)


def test_a_release_keeps_the_value_of_another_client(client):
    with client.hold("a", "1", ttl=LONG), client.hold("b", "1", ttl=LONG):
        client.put("a", "other")
        client.update("b", lambda _: "other")
    assert client.get("a").text == client.get("b").text == "other"


def test_a_delayed_write_of_a_held_key_has_no_effect(client, store, proxy):
    delayed = []

    def delay(handler):
        delayed.append(handler)
        lose_request(handler)

    proxy.faults[WRITE] = [delay, lose_response]
    with Client(proxy.url).hold("a", "1", ttl=LONG) as held:
        proxy.faults[WRITE] = [delay, lose_response]
        held.set("2")
        held.set("3")
        assert [handler.forward()[0] for handler in delayed] == [200, 200]
        assert (client.get("a").text, client.get("a").version) == ("3", 3)
    assert [handler.forward()[0] for handler in delayed] == [200, 200]
    assert_nothing_left(client, store)


def test_a_delayed_write_of_a_held_key_has_no_effect_without_idempotency_keys(client, store, proxy):
    delayed = []

    def delay(handler):
        delayed.append(handler)
        lose_request(handler)

    proxy.faults.update({KEYED: [UNSUPPORTED] * 100, WRITE: [delay, lose_response]})
    with Client(proxy.url).hold("a", "1", ttl=LONG) as held:
        proxy.faults[WRITE] = [delay, lose_response]
        held.set("2")
        held.set("3")
        assert [handler.forward()[0] for handler in delayed] == [412, 412]
        assert client.get("a").text == "3"
    assert [handler.forward()[0] for handler in delayed] == [404, 412]
    assert_nothing_left(client, store)


def test_a_refused_hold_leaves_no_lease(client, store):
    with refused("too_large"):
        client.hold("a", bytes(2_000_000), ttl=LONG)
    assert_nothing_left(client, store)


def test_a_failed_release_raises_but_the_end_of_a_block_does_not(client, store, relay, caplog):
    with Client(relay.url, timeout=1.5).lock("job", ttl=LONG) as lock:
        relay.cut()
        # A failed handshake of TLS proves that nothing was sent.
        with pytest.raises(RevgateError if tls.IS_ON else OutcomeUnknown):
            lock.release()
    assert "failed to release" in caplog.text
    relay.mend()
    lock.release()
    assert_nothing_left(client, store)


def test_a_lock_admits_one_thread_at_a_time(client, store):
    def increase(_):
        with client.lock("job", ttl=LONG) as lock:
            lock.put("n", str(int(client.get("n").value) + 1))

    client.put("n", "0")
    with ThreadPoolExecutor(6) as threads:
        list(threads.map(increase, range(30)))
    assert client.get("n").text == "30" and client.delete("n")
    assert_nothing_left(client, store)


def test_a_wait_ends_with_the_holder_and_leaves_the_queue(client):
    with client.lock("job", holder="anna", ttl=LONG) as lock:
        for wait in (0, 0.1):
            with refused("locked") as caught:
                client.lock("job", ttl=LONG, wait=wait)
            assert "anna" in str(caught.value) and names(client) == [lock.key]


def test_a_waiter_keeps_its_place_across_requests(client, proxy):
    with ThreadPoolExecutor(1) as threads, client.lock("job", ttl=LONG) as first:
        waiter = threads.submit(Client(proxy.url).lock, "job", ttl=4)
        place = until(lambda: [each for each in client.list("").entries if each.key != first.key], "it waits")[0]
        until(lambda: proxy.count("PUT /lock") >= 3, "the waiter has asked again")
    with waiter.result() as second:
        assert client.get(second.key).created == place.created and not second.lost.is_set()


def test_a_wait_goes_on_if_the_server_has_ended_the_wait_of_one_request(proxy):
    proxy.faults["PUT /lock"] = [respond(423, b"anna")]
    Client(proxy.url).lock("job").release()
    assert proxy.count("PUT /lock") == 2


def test_a_waiter_joins_the_queue_again_after_its_place_has_expired(client):
    with ThreadPoolExecutor(1) as threads, client.lock("job", ttl=LONG) as first:
        waiter = threads.submit(client.lock, "job", ttl=LONG)
        client.delete(until(lambda: set(names(client)) - {first.key}, "the second client waits").pop())
    with waiter.result() as second:
        assert names(client) == [second.key]


def test_lost_responses_neither_double_nor_leak_a_lock(client, store, proxy):
    proxy.faults.update({"PUT /lock": [lose_response, respond(502)], "DELETE": [lose_response]})
    lock = Client(proxy.url).lock("job", ttl=LONG, wait=0)
    assert names(client) == [lock.key]
    lock.release()
    assert_nothing_left(client, store)


def test_a_former_holder_learns_it_at_once_and_can_neither_write_nor_release(client):
    first = client.lock("job", ttl=LONG)
    with refused("changed"):
        first.put("a", "1", if_revision=1)
    assert first.put("a", "1", if_revision=0, ttl=LONG) and client.get("a").lease
    assert not first.lost.wait(0.3)
    client.delete(first.key)
    # The next renewal is due much later.
    assert first.lost.wait(WAIT_SECONDS_MAX)
    with client.lock("job", wait=0, ttl=LONG) as second:
        with refused("changed"):
            first.put("a", "2")
        first.release()
        assert names(client) == ["a", second.key] and client.get("a").text == "1"
        client.put(second.key, "overwritten")
        assert second.lost.wait(WAIT_SECONDS_MAX)


def test_a_lock_is_reported_lost_before_it_expires_while_a_renewal_hangs(client, proxy):
    proxy.faults[RENEWAL] = [trickle]
    with Client(proxy.url).lock("job", ttl=4) as lock:
        with client.lock("job"):
            assert lock.lost.is_set()


def test_a_late_response_does_not_extend_the_deadline(client, proxy):
    def respond_late(handler):
        response = handler.forward()
        trickled = f"HTTP/1.1 200 Mock\r\nContent-Length: {len(response[1]) + 20}\r\n\r\n".encode()
        handler.wfile.write(trickled + response[1])
        for _ in range(20):
            time.sleep(0.1)
            handler.wfile.write(b" ")

    proxy.faults[RENEWAL] = [respond_late, trickle]
    with Client(proxy.url).lock("job", ttl=4) as lock:
        with client.lock("job"):
            assert lock.lost.is_set()


@pytest.mark.parametrize("fault", [signal.SIGKILL, signal.SIGSTOP], ids=["killed", "frozen"])
def test_a_holder_and_a_waiter_survive_their_member(start, fault):
    store = start(size=3)
    members = sorted(store.members, key=is_leader)
    healthy = Client(members[-1].url)
    holder, waiter = (Client([member.url for member in members], timeout=9) for _ in range(2))
    with ThreadPoolExecutor(1) as threads, holder.lock("job", ttl=15) as first:
        waiting = threads.submit(waiter.lock, "job", ttl=15)
        until(lambda: len(names(healthy)) == 2, "the second client waits")
        members[0].child.send_signal(fault)
        healthy.put("clock", "", ttl=15)
        until(lambda: healthy.get("clock") is None, "the TTL has passed")
        assert not first.lost.is_set() and not waiting.done()
    with waiting.result() as second:
        assert names(healthy) == [second.key]


PROGRAM = """
import signal, sys, revgate
signal.signal(signal.SIGINT, signal.default_int_handler)
client = revgate.Client(sys.argv[1], timeout=600)
"""
BLOCKING = {
    "get": ("GET", "client.get('a')"),
    "mirror": ("watch", "list(client.mirror('a'))"),
    "hold": (WRITE, "client.hold('a', '1', ttl=600)"),
    "set": ("Mg==", "with client.hold('a', '1', ttl=600) as held: held.set('2')"),
    "lock": ("PUT /lock", "client.lock('job', ttl=600)"),
    "fenced write": (WRITE, "with client.lock('job', ttl=600) as lock: lock.transaction([{'delete': 'a'}])"),
    "release": ("DELETE", "client.lock('job', ttl=600).release()"),
}


def interrupt(stack, url, code, condition):
    program = stack.enter_context(subprocess.Popen([sys.executable, "-c", PROGRAM + code, url]))
    stack.callback(program.kill)
    until(condition, "the program blocks")
    program.send_signal(signal.SIGINT)
    assert program.wait(WAIT_SECONDS_MAX) == -signal.SIGINT


@pytest.mark.parametrize("call", BLOCKING)
def test_ctrl_c_leaves_nothing_behind(stack, client, store, proxy, call):
    (pattern, code), is_blocked = BLOCKING[call], threading.Event()

    def block(handler):
        if call not in ("mirror", "release"):
            handler.forward()
        is_blocked.set()
        hang(handler)

    proxy.faults[pattern] = [block]
    interrupt(stack, proxy.url, code, is_blocked.is_set)
    assert_nothing_left(client, store)


def test_ctrl_c_leaves_the_queue(stack, client, store):
    with client.lock("job", ttl=LONG) as lock:
        interrupt(stack, store.url, "client.lock('job', ttl=600)", lambda: len(names(client)) == 2)
        assert names(client) == [lock.key]


def test_a_program_exits_without_a_release(client, store):
    code = "client.lock('job', ttl=600); client.hold('a', '', ttl=600); next(client.mirror(''))"
    subprocess.run([sys.executable, "-c", PROGRAM + code, store.url], timeout=WAIT_SECONDS_MAX, check=True)
    assert len(names(client)) == 2
