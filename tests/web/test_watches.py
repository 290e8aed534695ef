"""The contract of docs/watches.md."""

import json

from kit.client import send
from kit.launcher import Process
from servers import EVENTS, REVGATE, call, cli, exchange, lines, open_socket, until


def test_every_list_names_its_revision(start):
    store = start()
    old, new = store.put("app/a"), store.put("app/b")
    for form in ("values", "delimiter=/", "as=keys", "as=map", "as=values", "as=ndjson", "as=map&limit=1"):
        for query, revision in (("", new), (f"&revision={old}", old)):
            assert send(f"{store.url}/kv/app/?{form}{query}").headers["revgate-revision"] == str(revision), form


def test_a_client_behind_or_ahead_is_reset_without_a_gap(start):
    store = start()
    cli(store.url, f"compact {[store.put('app/a') for _ in range(4)][-1]}")
    for since, code in (("2", "compacted"), ("99", "other_history"), ("6&since_time=-1h", "other_history")):
        url, current = f"{store.url}/kv/app/?watch&since={since}", store.put("app/a")
        for query in ("", "&wait=60"):
            problem = json.load(send(url + query))
            assert (problem["status"], problem["code"]) == (410, code)
        for headers in ({}, EVENTS):
            watch = lines(send(f"{url}&initial", headers=headers))
            assert [next(watch)["type"] for _ in range(3)] == ["reset", "put", "synced"]
        watch = lines(send(url, headers=EVENTS))
        assert next(watch) == {"type": "reset", "revision": current}
        assert store.put("app/a") == next(watch)["revision"]
    assert send(f"{url}&initial", headers=EVENTS).readline() == b"id: reset\n"
    assert next(lines(send(f"{store.url}/kv/app/", headers={**EVENTS, "Last-Event-ID": "reset"})))["type"] == "reset"


def test_a_watch_resumes_with_the_time_of_its_revision(start):
    store = start()
    store.put("elsewhere")
    url = f"{store.url}/kv/app/?watch&progress=1s&since_time="
    last = next(lines(send(url)))
    revision = store.put("app/a")
    watch = lines(send(f"{url}{last['time']}&since={last['revision']}"))
    change, progress = next(watch), next(watch)
    assert progress == {"type": "progress", "revision": revision, "time": change["time"]}
    assert call(f"{store.url}/kv/app/?watch&wait=0&since_time=")["time"] == change["time"]
    for query in ("progress=0", "progress=11m", "progress=1&wait=1", "since_time=-1s", "since=1&since_time=x"):
        assert send(f"{store.url}/kv/app/?watch&{query}").status == 400, query


def test_only_a_stale_watch_continues_on_a_member_that_is_cut_off(start):
    store = start(size=3)
    url = f"{store.url}/kv/app/?watch"
    streams, stale = [send(url), send(url, headers=EVENTS)], lines(send(f"{url}&stale&initial"))
    socket = open_socket(f"{store.url}/v3/watch?require_leader")
    assert b'"created":true' in exchange(socket, {"create_request": {"key": "YQ=="}})
    command = [REVGATE, "watch", "app/", "--since=1", "--endpoints", f"{store.url},{store.members[1].url}"]
    watcher = Process(command, store.directory / "watch.log").start()
    store.stack.callback(watcher.close)
    with store.cut_off(store.members[0]):
        poll = send(f"{url}&wait=0")
        assert (poll.status, poll.headers["retry-after"]) == (503, "1")
        assert [list(lines(stream)) for stream in streams] == [[], []]
        until(lambda: b"no leader" in socket.fp.read1(4096), "the socket ends")
        assert call(f"{url}&stale&wait=0")["events"] == []
        until(lambda: call(f"{store.members[1].url}/kv/app/a", "PUT", "1"), "the others write")
        watcher.wait_ready(lambda: "app/a" in watcher.log_text())
    assert any(line["type"] == "put" for line in stale)
