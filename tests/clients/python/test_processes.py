"""Forks, stops, dropped locks, and the limits of a process."""

import os
import re
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest
from faults import RENEWAL, WRITE, after, hang, has_threads, leases, names, refused
from kit.launcher import WAIT_SECONDS_MAX
from revgate import Client, OutcomeUnknown
from servers import until

LONG = 600

FORK = """
import os, sys, revgate
client = revgate.Client(sys.argv[1])
with client.lock("job", ttl=600) as lock, client.hold("held", "parent", ttl=600) as held:
    if child := os.fork():
        assert os.waitpid(child, 0)[1] == 0
        lock.put("fenced", "parent")
        assert not lock.lost.is_set() and client.get("held").text == "parent"
    else:
        assert lock.lost.is_set() and lock.lost.wait()
        for write in lambda: lock.put("fenced", "child"), lambda: held.set("child"):
            try:
                write()
                sys.exit("the child has written")
            except revgate.Refused:
                pass
        client.lock("own", ttl=600).release()
"""

PUTS = """
import asyncio, resource, sys, revgate
from concurrent.futures import ThreadPoolExecutor
resource.setrlimit(resource.RLIMIT_NOFILE, (64, 64))
with revgate.Client(sys.argv[1], timeout=60) as client, ThreadPoolExecutor(300) as threads:
    list(threads.map(client.add, ["n"] * 600))

async def add(client):
    await asyncio.gather(*(client.add("n") for _ in range(1000)))

asyncio.run(add(revgate.AsyncClient(sys.argv[1], timeout=60)))
"""

# The child ends in the ordinary way, so Python finalizes what it has inherited.
FORK_AND_EXIT = """
import os, sys, revgate
client = revgate.Client(sys.argv[1], timeout=600)
states, events = client.mirror("a"), client.watch("a")
next(states)
if not (child := os.fork()):
    client.put("child", "")
    client.close()
    del client, states, events
    sys.exit()
assert os.waitpid(child, 0)[1] == 0
revision = client.put("a", "1")
assert next(events).revision == revision and next(states).stale is None
"""

AT_EXIT = """
import atexit, sys, threading, revgate
url = sys.argv[1].replace("127.0.0.1", "localhost")

def write_late():
    threading.main_thread().join()
    revgate.Client(url).add("n")

threading.Thread(target=write_late).start()
atexit.register(revgate.Client(url).lock("job", ttl=600).release)
atexit.register(revgate.Client(url).add, "n")
"""

# Python has stopped all other threads when it finalizes these objects.
FINALIZERS = """
import sys, revgate
client = revgate.Client(sys.argv[1])

class Service:
    def __del__(self):
        try:
            client.get("a")
        except revgate.Refused as error:
            assert error.code == "stopped"
        client.close()

def work():
    with client.lock("job"):
        yield

service, steps = Service(), work()
next(steps)
"""

GEVENT = """
import gevent.monkey
gevent.monkey.patch_all()
import sys, revgate

def add(_):
    with revgate.Client(sys.argv[1]) as client:
        client.update("n", lambda old: str(int(old or 0) + 1))

for _ in range(20):
    add(None)
with revgate.Client(sys.argv[1]).lock("job"):
    gevent.joinall([gevent.spawn(add, None) for _ in range(5)], raise_error=True)
    assert next(iter(revgate.Mirror(sys.argv[1], "n"))).keys == {"n": b"25"}
"""

SIGNALS = """
import contextlib, signal, sys, revgate
client = revgate.Client(sys.argv[1])

def close(*_):
    client.close()
    closings.append(None)
    signal.setitimer(signal.ITIMER_REAL, 0.002 if len(closings) < 500 else 0)

closings = []
signal.signal(signal.SIGALRM, close)
close()
while len(closings) < 500:
    with contextlib.suppress(revgate.Refused):
        client.get("a")
"""

UNCLOSED = """
import asyncio, gc, sys, revgate

async def hold(client):
    async with client.lock("job", ttl=600):
        await asyncio.Future()

async def main():
    await revgate.AsyncClient(sys.argv[1]).put("a", bytes(1_200_000))
    gc.collect()
    client = revgate.AsyncClient(sys.argv[1])
    main.task = asyncio.create_task(hold(client))
    async for state in client.mirror("job/"):
        if state.keys:
            break

asyncio.run(main())
revgate.Client(sys.argv[1]).get("a")
gc.collect()
"""


def run(program, store):
    """Also requires that the program prints no warning."""
    environment = os.environ | {"PYTHONWARNINGS": ""}
    command = [sys.executable, "-W", "ignore::DeprecationWarning", "-c", program, store.url]
    done = subprocess.run(command, timeout=WAIT_SECONDS_MAX, capture_output=True, text=True, env=environment)
    assert (done.returncode, done.stderr) == (0, "")


def test_the_end_of_a_child_leaves_the_connections_of_its_parent_alone(store):
    run(FORK_AND_EXIT, store)


def test_calls_work_after_the_main_thread_has_ended(store, client):
    run(AT_EXIT, store)
    assert names(client) == ["n"] and client.get("n").text == "2"


def test_finalizers_do_not_hang_the_end_of_a_program(store):
    run(FINALIZERS, store)


def test_several_clients_work_under_gevent(store):
    run(GEVENT, store)


def test_a_signal_handler_may_close_the_client_at_any_moment(store):
    run(SIGNALS, store)


def test_a_program_need_not_close_its_clients_or_end_its_tasks(store, client):
    run(UNCLOSED, store)
    assert names(client) == ["a"]


def test_a_forked_child_has_lost_the_keys_of_its_parent_and_releases_none(store, client):
    run(FORK, store)
    assert names(client) == ["fenced"]


def test_concurrent_calls_need_few_descriptors(store, client):
    run(PUTS, store)
    assert client.get("n").text == "1600"


def test_renewals_pass_the_queue(client, proxy):
    faulty, gate = Client(proxy.url, timeout=60), threading.Event()
    proxy.faults[WRITE] = [after(gate.wait)] * 40
    with faulty.lock("job", ttl=4), ThreadPoolExecutor(40) as threads:
        sums = threads.map(faulty.add, ["n"] * 40)
        try:
            until(lambda: proxy.count(WRITE) >= 32, "the writes hang")
            renewals = proxy.count(RENEWAL)
            until(lambda: proxy.count(RENEWAL) > renewals, "the lock is renewed")
            assert proxy.count(WRITE) == 32
        finally:
            gate.set()
        assert max(sums) == 40


def test_no_poll_is_longer_than_a_proxy_allows(proxy):
    with Client(proxy.url).lock("job", ttl=LONG):
        until(lambda: proxy.count("GET"), "the holder watches its key")
    waits = re.findall(r"wait=([\d.]+)", " ".join(proxy.requests))
    assert [*map(float, waits)] == [45, 45]


@pytest.mark.parametrize("way", ["close", "stop"])
def test_a_wait_for_a_lock_ends_and_leaves_the_queue(store, client, way):
    standby, stop = Client(store.url), threading.Event()
    with ThreadPoolExecutor(1) as threads, client.lock("job", ttl=LONG) as holder:
        waiter = threads.submit(standby.lock, "job", ttl=LONG, stop=stop)
        until(lambda: len(names(client)) == 2, "the standby waits")
        standby.close() if way == "close" else stop.set()
        with refused("stopped"):
            waiter.result(WAIT_SECONDS_MAX)
        assert names(standby) == [holder.key]


def test_close_ends_running_calls_but_no_renewal(proxy):
    faulty = Client(proxy.url, timeout=LONG)
    proxy.faults.update({WRITE: [hang], "watch": [hang]})
    with ThreadPoolExecutor(2) as threads, faulty.lock("job", ttl=4) as lock:
        write, states = threads.submit(faulty.put, "a", "1"), threads.submit(list, faulty.mirror("a"))
        until(lambda: proxy.count(WRITE) and proxy.count("watch"), "both calls hang")
        faulty.close()
        assert isinstance(write.exception(WAIT_SECONDS_MAX), OutcomeUnknown)
        assert f'"{write.exception().idempotency_key}"' in proxy.keys
        assert all(state.stale for state in states.result(WAIT_SECONDS_MAX))
        renewals = proxy.count(RENEWAL)
        until(lambda: proxy.count(RENEWAL) > renewals + 1, "the lock is renewed")
        assert not lock.lost.is_set()


def test_a_dropped_lock_expires(store, client, caplog):
    lost = client.lock("job", ttl=2).lost
    assert lost.wait(WAIT_SECONDS_MAX) and "dropped" in caplog.text
    until(lambda: not leases(store) and not has_threads(), "the lock ends")
