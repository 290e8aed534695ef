"""The requests that the client repeats, and the outcomes that it reports."""

import signal
import socket
from concurrent.futures import ThreadPoolExecutor

from faults import UNKNOWN, WRITE, Proxy, hang, is_leader, problem, refused, respond
from kit.launcher import HOST, reserve_port
from revgate import Client
from servers import until


def test_reads_are_repeated_after_every_fault(client, proxy):
    client.put("a", "1")
    faulty = Client(proxy.url, timeout=60)
    proxy.faults.update({"GET": list(UNKNOWN), WRITE: list(UNKNOWN)})
    assert faulty.get("a").text == faulty.transaction([{"get": "a"}]).results[0].text == "1"
    assert not any(proxy.faults.values())


def test_a_failed_read_is_refused_and_is_not_a_missing_key(proxy):
    proxy.faults["GET"] = [respond(404), hang, hang, hang, hang]
    with refused("unexpected"):
        Client(proxy.url).get("a")
    with refused("silent"):
        Client(proxy.url, timeout=0.3).get("a")
    proxy.faults["GET"] = [respond(502), hang, hang, hang, hang]
    with refused("unexpected"):
        Client(proxy.url, timeout=3).get("a")


def test_a_write_that_was_not_applied_is_repeated(stack, proxy):
    closed = f"{HOST}:{stack.enter_context(reserve_port()).getsockname()[1]}"
    proxy.faults[WRITE] = [problem(503, "unavailable")] * 2
    assert Client(f"{closed}, {proxy.url}").add("n") == 1
    with refused("unreachable"):
        Client(closed, timeout=0.2).add("n")
    proxy.faults[WRITE] = [problem(507, "no_space")]
    with refused("no_space"):
        Client(proxy.url).add("n")


def test_a_timeout_does_not_hide_why_an_earlier_connection_failed():
    with socket.create_server((HOST, 0)) as listener, ThreadPoolExecutor() as pool:
        call = pool.submit(Client(f"https://{HOST}:{listener.getsockname()[1]}", timeout=6).get, "a")
        # Nothing responds to the later connections.
        with listener.accept()[0] as first, refused("unreachable") as caught:
            first.sendall(b"HTTP/1.1 400 Not TLS\r\n\r\n")
            call.result()
    assert "[SSL" in str(caught.value)


def test_a_write_avoids_a_connection_that_was_closed(relay):
    client = Client(relay.url)
    for count in range(1, 4):
        assert client.add("n") == count
        relay.cut()
        relay.mend()


def test_connections_that_go_silent_are_replaced_within_seconds(client, relay):
    faulty = Client(relay.url)
    states, events = faulty.mirror("a"), faulty.watch("a")
    next(states)
    with faulty.lock("job") as lock, ThreadPoolExecutor(20) as threads:
        list(threads.map(faulty.add, ["n"] * 100))
        relay.forget()
        revision = client.put("a", "1")
        assert faulty.add("n") == 101 and next(events).revision == revision
        assert any(state.revision >= revision and not state.stale for state in states)
        client.put("clock", "", ttl=10)
        until(lambda: client.get("clock") is None, "the TTL of the lock has passed")
        assert not lock.lost.is_set()


def test_calls_leave_a_member_that_hangs_or_has_died(start):
    store = start(size=3)
    leader, first, second = sorted(store.members, key=lambda member: not is_leader(member))
    client = Client([first.url, second.url, leader.url], timeout=9)
    assert client.add("n") == 1
    first.child.send_signal(signal.SIGSTOP)
    assert client.get("n").text == "1"
    assert client.add("n") == 2
    first.child.send_signal(signal.SIGCONT)
    second.kill()
    assert client.add("n") == 3


def test_no_redirect_is_followed(stack, store, proxy):
    other = stack.enter_context(Proxy(store.url))
    proxy.faults["/"] = [respond(307, headers=f"Location: {other.url}/kv?key=a\r\n")] * 3
    with_token, with_password = Client(proxy.url, token="t"), Client(proxy.url, user="a", password="b")
    for call in (with_token.get, with_password.get, lambda key: next(with_token.mirror(key))):
        with refused("unexpected"):
            call("a")
    assert other.requests == []
