"""What a tenant and its operator see of quotas and names."""

import json

from kit.client import send
from servers import basic, call, cli, until


def test_a_refusal_says_whether_waiting_helps_and_is_no_failure_of_the_cluster(start):
    store = start()
    assert call(f"{store.url}/quota/size/", "PUT", {"keys": 0, "bytes": None})["bytes"] is None
    call(f"{store.url}/quota/rate/", "PUT", {"bytes_per_second": 1})
    store.put("rate/a", "v" * 1000)
    for limit, wait in (("size", None), ("rate", "1")):
        refusal = send(f"{store.url}/kv/{limit}/a", "PUT", "1")
        assert (refusal.status, json.load(refusal)["limit"], refusal.headers["retry-after"]) == (507, limit, wait)
    assert [send(f"{store.url}/lock/l", "PUT", who).headers["retry-after"] for who in "ab"] == [None, "1"]
    metrics = send(f"{store.url}/metrics").read().decode()
    assert 'revgate_requests_total{grpc_code="QuotaExceeded",method="/kv/{key}"} 2' in metrics
    assert 'etcd_server_request_duration_seconds_count{success="true",type="/kv/{key}"} 1' in metrics


def test_a_tenant_sees_its_own_quota_and_no_neighbour(start):
    store = start()
    cli(store.url, "quota set tenants/ --each-child --keys 5")
    store.enable_auth("tenants/a/")
    for key in ("a/1", "b/1", "b/2"):
        store.put(f"tenants/{key}")
    for prefix in ("", "tenants/", "tenants/a/"):
        [quota] = call(f"{store.url}/quota/{prefix}", headers=basic("alice"))["quotas"]
        assert (quota["keys"], quota["used"]["name"], quota["used"]["keys"]) == (5, "tenants/a/", 1)
    assert call(f"{store.url}/quota/tenants/b/", headers=basic("alice"))["quotas"] == []
    assert "yours: tenants/a/" in cli(store.url, "quota ls --user alice:secret").stdout


def test_finds_the_fullest_of_120_000_children(start):
    store = start("--max-txn-ops=2000")
    for batch in range(60):
        call(f"{store.url}/kv", "POST", {"do": [{"put": f"t/{batch}-{n}/a", "value": ""} for n in range(2000)]})
    store.put("t/z/a", "v" * 100)
    cli(store.url, "quota set t/ --each-child --bytes 1000")
    assert "fullest: t/z/" in cli(store.url, "quota ls").stdout


def test_top_of_a_subfolder_shows_only_that_folder(start):
    store = start()

    def writers():
        for key in ("a/1", "b/1"):
            store.put(f"tenants/{key}")
        return json.loads(cli(store.url, "top tenants/a --json").stdout)["writers"]

    assert [(row["prefix"], row["last_key"]) for row in until(writers, "a write")] == [("tenants/a/", "tenants/a/1")]


def test_commands_hint_at_a_missing_slash_and_escape_names(start):
    store = start()
    store.put("app/%E2%80%AE/a")
    cli(store.url, "role add r")
    for line in ("del -r app", "log app", "role grant r read app"):
        assert "app/" in cli(store.url, line).stderr, line
    assert cli(store.url, "del other").stderr == ""
    store.put("key")
    assert "not the key" in cli(store.url, "top key").stderr
    for line in ("du app", "quota set app/\u202e/ --keys 0", "quota ls", "quota rm app/\u202e/"):
        done = cli(store.url, line)
        assert r"\xe2\x80\xae" in done.stdout and "\u202e" not in done.stdout + done.stderr, line
