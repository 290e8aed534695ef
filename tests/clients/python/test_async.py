"""The client for asyncio, and its example."""

import asyncio
import random
import sys
import threading
import time

import pytest
from faults import WRITE, hang, leases, names, refused
from kit.launcher import HOST, Process, free_port
from revgate import AsyncClient
from servers import ROOT, call, until

LONG = 600


async def soon(condition):
    return await asyncio.to_thread(until, condition, "the condition holds")


def test_the_calls_are_those_of_the_blocking_client(store):
    async def use(client):
        async def append(old):
            return (old or b"") + (await client.get("a")).value

        revision = await client.put("a", "1", if_revision=0)
        with refused("changed"):
            await client.put("a", "2", if_revision=0)
        # More updates wait in `append` than the client has requests in flight.
        await asyncio.gather(*(client.update(f"b{number % 20}", append) for number in range(40)))
        assert (await client.update("b0", lambda old: old * 2)).text == "1111"
        assert await client.add("n", 2) == 2 and len((await client.list("b")).entries) == 20
        assert (await client.transaction([{"get": "a"}])).results[0].revision == revision
        assert await client.delete("a") and await client.get("a") is None
        async with client.hold("h", "1", ttl=LONG) as held, client.lock("job", ttl=LONG) as lock:
            await held.set("2")
            await lock.put("fenced", (await client.get("h")).value)
            await client.delete(lock.key)
            await lock.lost.wait()
            with refused("changed"):
                await lock.put("fenced", "3")
        assert (await client.get("fenced")).text == "2"
        await (await asyncio.create_task(client.lock("job", wait=0))).release()

    asyncio.run(use(AsyncClient(store.url, timeout=60)))
    assert not leases(store)


@pytest.mark.parametrize("way", ["cancel", "close", "stop"])
def test_a_wait_ends_and_leaves_the_queue(store, client, way):
    async def wait(holder):
        standby, stop = AsyncClient(store.url), asyncio.Event()
        waiter = asyncio.create_task(standby.lock("job", ttl=LONG, stop=stop))
        await soon(lambda: len(names(client)) == 2)
        if way == "close":
            await standby.close()
        else:
            waiter.cancel() if way == "cancel" else stop.set()
        with pytest.raises(asyncio.CancelledError) if way == "cancel" else refused("stopped"):
            await waiter
        assert names(client) == [holder.key]
        await standby.close()
        assert len(asyncio.all_tasks()) == 1

    with client.lock("job", ttl=LONG) as holder:
        asyncio.run(wait(holder))


def test_a_cancellation_ends_a_request_that_hangs(proxy):
    async def cancel(request):
        count, task = len(proxy.requests), asyncio.ensure_future(request)
        await soon(lambda: len(proxy.requests) > count)
        task.cancel()
        await asyncio.wait([task])
        assert task.cancelled()

    async def use(client):
        await cancel(client.put("a", "1"))
        await cancel(anext(states := client.mirror("a")))
        await states.aclose()
        assert len(asyncio.all_tasks()) == 1

    proxy.faults.update({WRITE: [hang], "watch": [hang]})
    asyncio.run(use(AsyncClient(proxy.url, timeout=LONG)))


def test_cancellations_at_random_moments_leave_nothing_behind(store, client):
    async def use(client, number):
        async with client.lock(f"job{number % 3}", ttl=LONG), client.hold(f"held{number}", "", ttl=LONG):
            await asyncio.sleep(0)

    async def cancel(client, numbers):
        for number in numbers:
            task = asyncio.create_task(use(client, number))
            for _ in range(random.choice([1, 1, 2])):
                await asyncio.sleep(random.expovariate(100))
                task.cancel()
            await asyncio.wait([task])
            assert task.cancelled() or not task.exception()

    async def run():
        async with AsyncClient(store.url, timeout=60) as client:
            await asyncio.gather(*(cancel(client, range(first, 120, 6)) for first in range(6)))

    asyncio.run(run())
    assert (names(client), leases(store)) == ([], [])


@pytest.mark.parametrize("pattern", ["PUT /lock", "/lease/grant"])
def test_a_cancelled_request_that_arrives_late_leaves_nothing_behind(store, client, proxy, pattern):
    async def cancel():
        async with AsyncClient(proxy.url, timeout=60) as faulty:
            is_lock = pattern == "PUT /lock"
            task = asyncio.create_task(faulty.lock("job", ttl=LONG) if is_lock else faulty.hold("a", "", ttl=LONG))
            await soon(lambda: proxy.count(pattern))
            task.cancel()
            await asyncio.wait([task])

    def delay(handler):
        # The cleanup gets the time to overtake this request.
        time.sleep(0.7)
        handler.pass_on()
        has_arrived.set()

    proxy.faults[pattern], has_arrived = [delay], threading.Event()
    asyncio.run(cancel())
    until(has_arrived.is_set, "the request arrives")
    assert (names(client), leases(store)) == ([], [])


def test_a_blocked_event_loop_does_not_hide_the_loss_of_a_lock(store):
    async def block():
        async with AsyncClient(store.url) as client, client.lock("job", ttl=3) as lock:
            # This wait blocks the loop, so no timer can set the event.
            until(lock.lost.is_set, "the lock is lost")
            assert await lock.lost.wait()

    asyncio.run(block())


def test_a_client_works_on_one_event_loop_after_another(store):
    client = AsyncClient(store.url)
    assert [asyncio.run(client.add("n")), asyncio.run(client.add("n"))] == [1, 2]


def test_the_example_serves_settings_and_hands_its_job_over(stack, tmp_path, store, client):
    def start():
        port = free_port()
        command = [sys.executable, "-B", "-m", "uvicorn", "live_settings:app", f"--host={HOST}", f"--port={port}"]
        app = Process(command, tmp_path / f"{port}.log", cwd=ROOT / "examples")
        app.env["REVGATE_ENDPOINT"] = store.url
        stack.callback(app.close)
        return app.start().wait_ready(lambda: call(f"http://{HOST}:{port}/settings") == {"settings/color": "blue"})

    def wait_for_report(app):
        text = f"process {app.child.pid} sees 1 settings"
        until(lambda: getattr(client.get("report"), "text", "") == text, "the instance runs the job")

    client.put("settings/color", "blue")
    wait_for_report(first := start())
    standby, second = start(), start()
    until(lambda: len(names(client, "jobs/")) == 3, "two instances wait")
    standby.stop()
    assert len(names(client, "jobs/")) == 2
    first.stop()
    wait_for_report(second)
    second.stop()
    assert names(client, "jobs/") == []
