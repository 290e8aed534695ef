"""Many calls, keys and mirrors on one client."""

import asyncio
import contextlib
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest
from faults import LOGIN, WRITE, hang, leases, names, problem, refused, respond
from revgate import AsyncClient, Client, Refused
from servers import until


def increase(old):
    return str(int(old or 0) + 1)


def test_asyncio_starts_no_thread(store, monkeypatch):
    async def use():
        async with AsyncClient(store.url, timeout=60) as client, contextlib.AsyncExitStack() as stack:
            mirrors = [client.mirror("m/") for _ in range(100)]
            await asyncio.gather(*map(anext, mirrors))
            opening = [client.hold(f"h/{number}", "", ttl=600) for number in range(300)]
            opening += [client.lock(f"l/{number}", ttl=600) for number in range(50)]
            await asyncio.gather(*map(stack.enter_async_context, opening))
            await asyncio.gather(*(client.add("n") for _ in range(2000)))
            await client.put("m/a", "1")
            assert all(state.keys == {"m/a": b"1"} for state in await asyncio.gather(*map(anext, mirrors)))
            return (await client.get("n")).text

    monkeypatch.setattr(threading.Thread, "start", lambda _: pytest.fail("a thread starts"))
    assert asyncio.run(use()) == "2000"


def test_a_blocking_client_has_one_thread(store):
    before = set(threading.enumerate())
    with Client(store.url, timeout=60) as client, contextlib.ExitStack() as stack:
        for number in range(100):
            stack.enter_context(client.hold(f"h/{number}", "", ttl=600))
            stack.enter_context(client.lock(f"l/{number}", ttl=600))
            next(stack.enter_context(client.mirror("m/")))
        [thread] = set(threading.enumerate()) - before
    until(lambda: not thread.is_alive(), "the thread ends")
    assert names(client) == leases(store) == []


def test_concurrent_updates_of_one_key_need_one_write_each(proxy):
    async def update():
        client = AsyncClient(proxy.url)
        return await asyncio.gather(*(client.update("n", increase) for _ in range(200)))

    assert [int(entry.value) for entry in asyncio.run(update())] == list(range(1, 201))
    with Client(proxy.url) as client, ThreadPoolExecutor(100) as threads:
        list(threads.map(client.update, ["n"] * 100, [increase] * 100))
        assert client.get("n").text == "300" and proxy.count(WRITE) == 300


def test_the_wait_of_an_update_for_the_others_is_no_timeout(proxy):
    async def slowly(old):
        await asyncio.sleep(0.1)
        return increase(old)

    async def update():
        client = AsyncClient(proxy.url, timeout=3)
        early = asyncio.gather(*(client.update("n", slowly) for _ in range(40)))
        # This update begins to wait after the others, and before their timeout would end.
        await asyncio.sleep(1)
        return await client.update("n", increase), await early

    assert asyncio.run(update())[0].text == "41", "the waiting updates keep their places"
    assert proxy.count(WRITE) == 41


def test_an_update_that_hangs_does_not_block_the_others_for_ever(store):
    async def update():
        client = AsyncClient(store.url, timeout=2)
        hanging = asyncio.create_task(client.update("n", lambda _: asyncio.Future()), eager_start=True)
        assert (await client.update("n", increase)).text == "1" and not hanging.done()

    asyncio.run(update())


def test_a_change_runs_on_the_calling_thread_and_may_fail(client):
    assert client.update("a", lambda _: threading.current_thread().name).text == threading.current_thread().name
    with pytest.raises(ZeroDivisionError):
        client.update("a", lambda _: 1 / 0)
    assert client.update("a", lambda _: "2").version == 2


def get_all(client, keys):
    async def gather():
        return await asyncio.gather(*map(client.get, keys), return_exceptions=True)

    return asyncio.run(gather())


def test_concurrent_gets_share_requests_and_equal_single_ones(client, proxy):
    keys = [f"d/{number}" for number in range(100)]
    client.transaction([{"put": key, "value": key.encode() + b"\xff", "ttl": 600} for key in keys[:90]])
    keys += keys[:5]
    assert get_all(AsyncClient(proxy.url), keys) == [*map(client.get, keys)]
    assert len(proxy.requests) == 5


def test_a_get_that_is_refused_does_not_fail_the_others(start):
    store = start()
    store.enable_auth()
    store.put("app/a")
    keys = ["app/a", "app/a", "secret", "", "app/", "app/\udcff", "app/a", "app/none"]
    client = Client(store.url, user="alice", password="secret")

    def outcome(key):
        try:
            return client.get(key)
        except Refused as error:
            return error.code

    found = get_all(AsyncClient(store.url, user="alice", password="secret"), keys)
    assert [getattr(each, "code", each) for each in found] == [*map(outcome, keys)]
    assert found[2].code == "forbidden"


@pytest.mark.parametrize("fault", [respond(405), problem(503, "unavailable"), problem(400, "bad_request")])
def test_gets_succeed_if_a_transaction_is_refused(client, proxy, fault):
    client.put("a", "1")
    proxy.faults[WRITE] = [fault] * 1000
    assert get_all(AsyncClient(proxy.url), ["a"] * 5) == [client.get("a")] * 5


def test_concurrent_gets_share_a_wrong_password_and_a_silence(store, proxy):
    store.enable_auth()
    errors = get_all(AsyncClient(proxy.url, user="alice", password="wrong"), ["app/a"] * 50)
    assert {error.code for error in errors} == {"unauthenticated"} and proxy.count(LOGIN) == 1
    proxy.faults["/kv"] = [hang] * 1000
    errors = get_all(AsyncClient(proxy.url, timeout=1), ["app/a"] * 50)
    assert {(type(error), error.code) for error in errors} == {(Refused, "silent")}


def test_a_cancelled_get_does_not_end_the_others(client, store):
    async def get():
        shared = AsyncClient(store.url)
        gets = [asyncio.create_task(shared.get("a"), eager_start=True) for _ in range(5)]
        gets.pop(1).cancel()
        assert await asyncio.gather(*gets) == [entry] * 4
        gets = [asyncio.create_task(shared.get("a"), eager_start=True) for _ in range(5)]
        await shared.close()
        for task in gets:
            with refused("stopped"):
                await task

    client.put("a", "1")
    entry = client.get("a")
    asyncio.run(get())
