"""Ordinary mistakes and failures of the second day."""

import json
import os
from concurrent.futures import ThreadPoolExecutor

import release as kv
from kit.client import b64
from load import under_load
from release import (
    AUTH,
    GOOD,
    NAMES,
    host,
    install,
    install_open,
    keys,
    put,
    request,
    run,
    settle,
    shell,
    uids,
    until,
    upgrade,
)

ONE = "--set replicaCount=1"


def test_the_released_chart_upgrades_in_place_and_a_bad_setting_costs_one_member():
    install("--set terminationGracePeriodSeconds=20", chart=kv.released_chart(os.environ["LAST_RELEASE"]))
    put("kept")
    ids, [released] = kv.member_ids(), kv.versions()
    for tag in (released, kv.TAG):
        kv.break_last_pod(f"{kv.OPEN} --set image.tag={released}")
        shell(f"kubectl delete pod {NAMES[0]}")
        assert keys(0) == {"kept"}
        until(lambda: all(map(kv.is_ready, kv.pods()[:2])), "the other pods are ready")
        upgrade(f"{GOOD} --set image.tag={tag}")
        settle()
    with under_load() as load:
        with load.step("back to the released image"):
            shell("helm rollback kv 3")
        with load.step("scale with the released image"):
            upgrade("--set replicaCount=5")
            settle()
            shell("helm rollback kv")
        with load.step("back to the released chart"):
            shell("helm rollback kv 1")
    assert kv.member_ids() == ids


def test_no_rollout_stops_a_second_member():
    install_open()
    upgrade(GOOD)
    settle()
    volume = kv.volume(f"data-{NAMES[0]}")
    with under_load() as load, load.step("a member is down"):
        shell(f"mv {volume} {volume}.away; kubectl delete pod {NAMES[0]}")
        assert "would lose its quorum" in upgrade("--set console.title=new", succeeds=False)
        assert "would have no quorum" in upgrade(ONE, succeeds=False)
        shell("helm rollback kv")
        until(lambda: "delaying the stop" in shell(f"kubectl logs {NAMES[2]}"), "the last member waits")
        put("during")
        shell(f"mv {volume}.away {volume}; kubectl delete pod {NAMES[0]}")


def test_rollbacks_get_through_without_a_quorum_and_across_authentication_and_tls():
    install_open(f"""{ONE} --set-json 'quotas=[{{"prefix":"a/","bytes":"1KiB"}}]'""")
    put("kept")
    upgrade(f"{kv.BAD} --no-hooks")
    until(lambda: not request("GET", "/livez")[0], "the member is down")
    run("helm rollback kv")
    kv.make_certificates()
    shell("kubectl create secret generic tls --from-file=tls.crt --from-file=tls.key --from-file=ca.crt")
    tls = {"enabled": True, "existingSecret": "tls", "clientCertAuth": True, "jobsSecret": "tls"}
    upgrade(f"{AUTH} --wait")
    upgrade(f"--wait --set auth.rootPassword=second,replicaCount=3 --set-json 'tls.client={json.dumps(tls)}'")
    shell("helm test kv")
    run("helm rollback kv 4")
    kv.log_in("first")
    shell(f"revgate quota rm a/ --user root:first --endpoint http://{host(0)}:2379")
    run("helm rollback kv 1")
    assert keys() == {"kept"} and len(kv.member_ids()) == 1
    assert '"bytes":1024' in request("GET", "/quota")[1]


def test_a_new_store_is_closed_without_a_job_and_names_no_key():
    shell("printf 'first\\r\\n' >root-password; kubectl create secret generic root --from-file=root-password")
    flags = f"{kv.QUICK} --set auth.enabled=true,auth.existingSecret=root,backup.enabled=true"
    shell(f"helm install kv charts/revgate {flags} --set jobs.nodeSelector.no=node --timeout 1s", succeeds=False)
    assert until(lambda: request("PUT", "/kv/key", "", host(0))[0], "the member responds") == 401
    settle()
    shell(f"helm upgrade kv charts/revgate {flags}; helm test kv")
    assert kv.run_job("backup", 1)
    root = f"--user root:first --endpoint http://{host(0)}:2379"
    shell(f"revgate quota set private/ --keys 0 --report-only {root}; revgate put private/key 1 {root}")
    until(lambda: 'prefix_keys{prefix="(hidden)"} 1' in request("GET", "/metrics", None, host(0), 2381)[1], "a sample")
    for path in ("/metrics", "/debug/usage", "/debug/cluster", "/debug/pipeline", "/debug/watchers"):
        assert "private" not in request("GET", path, None, host(0), 2381)[1], path
    assert "has authentication" in shell("helm upgrade kv charts/revgate --reset-values", succeeds=False)


def test_a_scale_down_refuses_no_connection_and_restarts_no_other_pod():
    install_open()
    put("key")
    before, results = uids(), []
    with ThreadPoolExecutor() as threads:
        scaling = threads.submit(lambda: upgrade(ONE) and settle())
        while not scaling.done():
            results.append(request("GET", "/kv/key"))
        scaling.result()
    assert not [error for status, error in results if not status]
    assert uids() == before[:1]


def test_a_full_backup_volume_recovers_and_keeps_its_last_intact_backup():
    install_open(f"{ONE} --set backup.enabled=true")
    assert kv.run_job("backup", 1)
    volume = kv.volume("kv-revgate-backup")
    shell(f"mount -t tmpfs -o size=3m,mode=777 tmpfs {volume}")

    def backups():
        return sorted(file.name.removeprefix("kv-revgate-backup-") for file in volume.iterdir())

    assert request("PUT", "/kv/a", "v" * 1_200_000)[0] in (200, 201)
    assert all(kv.run_job("backup", number) for number in (2, 3, 4))
    assert backups() == ["3.db", "4.db"]
    os.truncate(volume / "kv-revgate-backup-4.db", 1_100_000)
    assert kv.run_job("backup", 5)
    assert request("PUT", "/kv/b", "v" * 1_200_000)[0] in (200, 201)
    # The job judges by the size in the status, which lacks the writes since the last commit of the data file.
    until(lambda: int(kv.call("maintenance/status")["dbSizeInUse"]) > 2_400_000, "the status counts both values")
    assert not kv.run_job("backup", 6)
    assert backups() == ["3.db", "5.db"]


def test_a_small_memory_limit_causes_refusals_and_is_named():
    install_open(f"{ONE} --set resources.limits.memory=192Mi")
    put("first")
    with ThreadPoolExecutor(150) as threads:
        statuses = set(threads.map(lambda n: request("PUT", f"/kv/{n}", "v" * 1_000_000)[0], range(600)))
    assert statuses & {200, 201}
    for batch in range(10_000):
        names = (b64(b"%01000d" % (batch * 128 + n)) for n in range(128))
        body = json.dumps({"success": [{"request_put": {"key": name}} for name in names]})
        if (refusal := request("POST", "/v3/kv/txn", body))[0] != 200 and "too many" not in refusal[1]:
            break
    assert "space exceeded" in refusal[1]
    report = shell(f"revgate doctor --endpoint http://{host(0)}:2379", succeeds=False)
    assert "resources.limits.memory" in report and "--quota-backend-bytes" not in report
    assert kv.pods()[0]["status"]["containerStatuses"][0]["restartCount"] == 0
