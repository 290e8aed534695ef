"""A watch gives every event, once and in order."""

import asyncio
import itertools
import shutil
import threading
import tracemalloc
from datetime import UTC, datetime

import pytest
from faults import is_leader, refused
from kit.launcher import HOST, reserve_port
from revgate import AsyncClient, Client
from servers import cli, until


def take(events, count):
    return [(event.key, event.revision) for event in itertools.islice(events, count)]


def test_events_have_the_fields_of_the_server(client):
    client.put("d/a", "old")
    before, began = client.get("d/a"), datetime.now(UTC)
    with client.watch("d/", keys="k", prev=True) as events:
        client.put("other", "")
        revision = client.transaction([{"delete": "d/a"}, {"put": "k", "value": b"\xff", "ttl": 60}]).revision
        delete, put = itertools.islice(events, 2)
    assert list(events) == []
    assert delete._replace(time=None) == ("delete", "d/a", b"", revision, 0, 0, None, None, None, before, True)
    lease = client.get("k").lease
    assert put._replace(time=None) == ("put", "k", b"\xff", revision, revision, 1, lease, None, None, None, False)
    assert abs(put.time - began).total_seconds() < 60


def test_a_watch_starts_after_a_revision_and_takes_patterns(client):
    revisions = [client.put(key, "") for key in ("d/a/up", "d/a/port", "d/b/up")]
    assert take(client.watch("d/", match="*/up", since=revisions[0]), 1) == [("d/b/up", revisions[2])]
    assert take(client.watch("d/", since=revisions[0] - 1, stale=True), 1) == [("d/a/up", revisions[0])]


def test_a_connection_that_breaks_within_revisions_loses_and_repeats_nothing(client, relay):
    events, written = Client(relay.url).watch("d/"), []
    relay.response_bytes_max = 150_000
    for _ in range(12):
        keys = [f"d/{number}" for number in range(10)]
        revision = client.transaction([{"put": key, "value": "x" * 4000} for key in keys]).revision
        written += [(key, revision) for key in keys]
    assert take(events, len(written)) == written


def test_a_watch_survives_its_member(start):
    store = start(size=3)
    members = sorted(store.members, key=is_leader)
    writer = Client(members[-1].url)
    events = Client([member.url for member in members]).watch("d/")
    first = writer.put("d/a", "1")
    members[0].kill()
    second = writer.put("d/b", "2")
    assert take(events, 2) == [("d/a", first), ("d/b", second)]


def test_a_watch_logs_in_again_and_names_the_user(start):
    store = start()
    store.enable_auth()
    client = Client(store.url, user="alice", password="secret")
    events = client.watch("app/")
    store.admin("auth/user/changepw", name="alice", password="secret")
    client.put("app/a", "1")
    assert next(events).user == client.history("app/a")[0].user == "alice"
    with refused("forbidden"):
        client.watch("other/")


def test_lost_events_are_an_error_after_those_that_have_arrived(client, store, relay):
    events = Client(relay.url).watch("d/")
    first = client.transaction([{"put": key, "value": ""} for key in ("d/a", "d/b")]).revision
    assert take(events, 1) == [("d/a", first)]
    relay.cut()
    client.put("d/a", "2")
    cli(store.url, f"compact {client.put('d/a', '3')}")
    relay.mend()
    assert take(events, 1) == [("d/b", first)]
    with refused("compacted"):
        next(events)
    with refused("compacted"):
        client.watch("d/", since=first)


@pytest.mark.parametrize("writes", [0, 5])
def test_a_new_store_at_the_same_address_is_an_error(client, store, relay, writes):
    events = Client(relay.url).watch("d/")
    assert client.put("d/a", "1") == next(events).revision
    relay.cut()
    store.members[0].kill()
    shutil.rmtree(store.members[0].data_dir)
    store.start()
    for _ in range(writes):
        client.put("d/b", "")
    relay.mend()
    with refused("compacted"):
        next(events)


def test_a_watch_that_cannot_start_fails_after_the_timeout(stack):
    closed = f"{HOST}:{stack.enter_context(reserve_port()).getsockname()[1]}"
    with refused("unreachable"):
        Client(closed, timeout=0.2).watch("d/")


def test_events_that_the_program_has_not_taken_wait_on_the_server(client, store):
    count, value = 100, "x" * 500_000
    first = client.put("d/start", "")
    for _ in range(count):
        client.put("d/a", value)
    tracemalloc.start()
    try:
        events = Client(store.url).watch("d/", since=first)
        # A second watch reads everything, so the first one has had the time to do so.
        assert len(take(client.watch("d/", since=first), count)) == count
        assert tracemalloc.get_traced_memory()[0] < 15_000_000
    finally:
        tracemalloc.stop()
    assert take(events, count) == [("d/a", first + number) for number in range(1, count + 1)]


@pytest.mark.parametrize("way", ["stop", "close", "client"])
def test_another_thread_ends_a_watch(store, way):
    client, stop = Client(store.url), threading.Event()
    events = client.watch("d/", stop=stop)
    reader = threading.Thread(target=list, args=[events])
    reader.start()
    {"stop": stop.set, "close": events.close, "client": client.close}[way]()
    until(lambda: not reader.is_alive(), "the watch ends")


def test_cancelled_waits_lose_no_event(store):
    async def write(client):
        return [await client.put("d/a", "") for _ in range(300)]

    async def follow():
        async with AsyncClient(store.url) as client, client.watch("d/") as events:
            writes, seen = asyncio.create_task(write(client)), []
            for rounds in itertools.cycle(range(4)):
                wait = asyncio.create_task(anext(events))
                for _ in range(rounds):
                    await asyncio.sleep(0)
                wait.cancel()
                await asyncio.wait([wait])
                seen += [] if wait.cancelled() else [wait.result().revision]
                if len(seen) == 300:
                    return seen, await writes

    seen, written = asyncio.run(follow())
    assert seen == written
