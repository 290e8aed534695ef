"""Tests that wait for minutes, because they keep the real durations of alerts and proxies."""

import json
import time

from kit.client import send
from kit.launcher import HOST, Process, free_port
from servers import ROOT, call, lines, until

BATCH_PAUSE_SECONDS = 30


def test_idle_streams_outlive_the_timeouts_of_proxies(start):
    store = start("--watch-progress-notify-interval=30s")
    urls = [store.proxy(name).url for name in ("nginx", "haproxy")]
    watches = [lines(send(f"{url}/kv/a?watch")) for url in urls]
    notified = [
        send(f"{url}/v3/watch", "POST", {"create_request": {"key": "YQ==", "progress_notify": True}}) for url in urls
    ]
    script = "new WebSocket(process.argv[1]).onclose = () => process.exit(1)"
    command = ["node", "-e", script]
    sockets = [Process([*command, f"ws{url[4:]}/v3/watch"], store.directory / "socket.log").start() for url in urls]
    for watch in watches:
        assert [next(watch)["type"] for _ in range(5)] == ["progress"] * 5
    store.put("a")
    for response, socket in zip(notified, sockets, strict=True):
        assert any("events" in line["result"] for line in lines(response))
        socket.kill()


def test_prometheus_fires_for_failing_writes_and_a_batch_writer_but_not_for_a_tenant(start, tmp_path):
    stores = {"failing": start(), "batches": start("--quota-backend-bytes=64MiB"), "tenant": start()}
    member = call(f"{stores['failing'].url}/v3/maintenance/status", "POST", {})["header"]["member_id"]
    alarm = {"action": "ACTIVATE", "alarm": "CORRUPT", "memberID": member}
    call(f"{stores['failing'].url}/v3/maintenance/alarm", "POST", alarm)
    call(f"{stores['tenant'].url}/quota/app/", "PUT", {"keys": 0})
    settings = {
        "global": {"scrape_interval": "5s", "evaluation_interval": "5s"},
        "rule_files": [f"{ROOT}/grafana/*.rules.yaml"],
        "scrape_configs": [
            {"job_name": f"revgate-{name}", "static_configs": [{"targets": [store.url.removeprefix("http://")]}]}
            for name, store in stores.items()
        ],
    }
    (tmp_path / "prometheus.yml").write_text(json.dumps(settings))
    address = f"{HOST}:{free_port()}"
    prometheus = Process(["prometheus", f"--web.listen-address={address}"], tmp_path / "log", cwd=tmp_path).start()
    stores["tenant"].stack.callback(prometheus.close)
    missing = {("RevgateRequestsFail", "revgate-failing"), ("RevgatePrefixFillsStore", "revgate-batches")}
    # Each batch takes 5 % of the store. A write to the full store fails the test.
    for batch in range(20):
        for number in range(32):
            stores["batches"].put(f"jobs/{batch}/{number}", "v" * 100_000)
            assert [send(f"{stores[name].url}/kv/app/a", "PUT").status for name in ("failing", "tenant")] == [500, 507]
        time.sleep(BATCH_PAUSE_SECONDS)
        for alert in until(lambda: call(f"http://{address}/api/v1/alerts"), "Prometheus responds")["data"]["alerts"]:
            name = alert["labels"]["alertname"], alert["labels"].get("job")
            assert name != ("RevgateRequestsFail", "revgate-tenant")
            if alert["state"] == "firing" and name in missing:
                print(f"{name[0]} fires after {batch + 1} batches")
                missing.remove(name)
        if not missing:
            break
    assert not missing
