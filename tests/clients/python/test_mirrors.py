"""A mirror gives the newest complete state."""

import asyncio
import gc
import os
import threading
import time

import pytest
import revgate
from faults import has_threads, respond
from revgate import AsyncClient, Client, Mirror
from servers import cli, until


def next_current(states):
    return next(state for state in states if not state.stale)


def test_a_mirror_has_revisions_and_ends_on_request(client, relay):
    first, stop = client.put("d/a", "1"), threading.Event()
    states = Client(relay.url).mirror("d/", stop=stop)
    assert next(states).revisions == {"d/a": first}
    relay.cut()
    assert next(states).stale
    second = client.transaction([{"delete": "d/a"}, {"put": "d/b", "value": "2"}]).revision
    relay.mend()
    state = next_current(states)
    assert (state.keys, state.revisions, state.revision) == ({"d/b": b"2"}, {"d/b": second}, second)
    stop.set()
    assert list(states) == []


def test_a_mirror_takes_several_folders_and_patterns(client):
    client.transaction([{"put": key, "value": "1"} for key in ("a/x/up", "a/x/port", "b&/y/up", "c/z/up", "motd")])
    states = client.mirror(["a/", "b&/"], keys=iter(["motd"]), match="*/up")
    assert set(next(states).keys) == {"a/x/up", "b&/y/up", "motd"}
    client.transaction([{"delete": "a/x/up"}, {"put": "b&/z/up", "value": "2"}, {"put": "b&/z/port", "value": "2"}])
    assert set(next(states).keys) == {"b&/y/up", "b&/z/up", "motd"}
    with pytest.raises(revgate.Refused, match="Name a key"):
        next(client.mirror([]))


def test_a_mirror_works_without_a_client(client, store):
    revision = client.put("d/a", "1")
    assert next(iter(Mirror(store.url, "d/"))) == revgate.State({"d/a": b"1"}, revision, None)


def change(client, count, size):
    """Returns the last revision, after a watch has got it. Each revision has two equal values, and a new key."""
    with client.watch("d/", since=client.list("").revision) as events:
        for number in range(count):
            steps = [{"put": key, "value": f"{number:{size}}"} for key in ("d/a", "d/b")]
            steps += [{"put": f"d/new{number}", "value": ""}, {"delete": f"d/new{number - 1}"}]
            revision = client.transaction(steps).revision
        return next(event.revision for event in events if event.revision == revision)


SIZES = pytest.mark.parametrize(("count", "size"), [(2, 1), (200, 1), (200, 20_000), (20, 600_000)])


@SIZES
def test_a_slow_program_skips_states(client, store, count, size):
    states = Client(store.url).mirror("d/")
    first = next(states)
    newest = change(client, count, size)
    assert not first.keys
    seen = 0
    for state in states:
        seen += not state.stale
        assert state.keys.get("d/a") == state.keys.get("d/b") and len(state.keys) in (0, 3)
        if state.revision == newest:
            break
    # The server may have sent the last changes to the watch first.
    assert seen <= max(count / 4, 2)


@SIZES
@pytest.mark.parametrize("has_news", [False, True])
def test_a_program_that_blocks_its_event_loop_gets_the_newest_state(client, store, count, size, has_news):
    async def follow():
        states = AsyncClient(store.url).mirror("d/")
        await anext(states)
        if has_news:
            await asyncio.to_thread(change, client, 1, 1)
        newest = change(client, count, size)
        # The program must block its loop for more than 0.2 s, because a mirror tolerates a shorter backlog.
        time.sleep(0.3)
        state = await anext(states)
        assert state.stale or state.revision == newest
        while state.stale:
            state = await anext(states)
        assert (state.revision, int(state.keys["d/a"])) == (newest, count - 1)

    asyncio.run(follow())


def test_a_mirror_changes_only_when_its_task_takes_a_state(store, client):
    async def follow():
        stop, states = asyncio.Event(), []
        async for state in AsyncClient(store.url).mirror("d/", stop=stop):
            await asyncio.to_thread(change, client, 1, 1)
            states.append(len(state.keys))
            if len(states) == 2:
                stop.set()
        return states

    assert asyncio.run(follow()) == [0, 3]


def test_waits_that_time_out_neither_end_a_mirror_nor_hide_its_silence(client, relay):
    async def poll(states):
        while True:
            try:
                return await asyncio.wait_for(anext(states), 0.001)
            except TimeoutError:
                timeouts.append(None)

    async def follow():
        states = AsyncClient(relay.url).mirror("d/")
        assert not (await poll(states)).stale
        revision = client.put("d/a", "1")
        assert (await poll(states)).revision == revision
        relay.hold_responses(lambda _: True)
        assert "silent" in (await poll(states)).stale

    timeouts = []
    asyncio.run(follow())
    assert timeouts


def test_a_mirror_reads_the_folder_again_after_a_compaction(client, store, relay):
    client.put("d/old", "1")
    states = Client(relay.url).mirror("d/")
    next(states)
    relay.cut()
    assert next(states).stale
    client.delete("d/old")
    cli(store.url, f"compact {client.put('d/new', '2')}")
    relay.mend()
    assert next_current(states).keys == {"d/new": b"2"}


@pytest.mark.parametrize("text", [b"<html>\n", b"[]\n", b'{"type":"put"}\n', b"\xff\n"])
def test_a_stream_of_another_server_makes_the_state_stale(proxy, text):
    proxy.faults["watch"] = [respond(200, text)] * 1000
    assert "broken" in next(Client(proxy.url).mirror("d/")).stale


def test_a_dropped_mirror_ends(store):
    states = Client(store.url).mirror("d/")
    next(states)
    assert has_threads()
    del states
    gc.collect()
    until(lambda: not has_threads(), "the thread ends")


def test_a_mirror_and_a_watch_go_on_in_parent_and_child(client):
    states, events = client.mirror("d/"), client.watch("d/")
    keys = next(states).keys
    client.transaction([{"put": "d/a", "value": "1"}, {"put": "d/b", "value": "1"}])
    assert next(events).key == "d/a"
    client.put("d/c", "1")

    def go_on():
        assert [next(events).key, next(events).key] == ["d/b", "d/c"]
        assert any(len(keys) == 3 for _ in states)

    if (child := os.fork()) == 0:
        status = 1
        try:
            go_on()
            gc.collect()
            status = 0
        finally:
            os._exit(status)
    assert os.waitpid(child, 0)[1] == 0
    go_on()
    revision = client.put("d/d", "1")
    assert next(states) == revgate.State(keys, revision, None)
