"""Runs each command of the chart's pages and of its notes."""

import json
import os
import re
import time
from pathlib import Path

import pytest
import release as kv
from load import under_load
from release import (
    NAMES,
    NODE_ADDRESS,
    daemon,
    documented,
    install,
    install_open,
    keys,
    put,
    request,
    run,
    shell,
    uids,
    until,
)

ONE = "--set replicaCount=1"


def follow_notes():
    """Pastes the first command of the notes into one terminal, and the others into a second. Returns their output."""
    notes = shell("helm get notes kv").replace("migrate finish", "migrate finish --yes")
    forward, *commands = re.findall(r"^  ((?!https?:)\S.*)", notes, re.MULTILINE)
    # The variable replaces the prompt for the password.
    script = re.sub("(?m)^revgate", "REVGATE_PASSWORD=$password revgate", "\n".join(commands))
    with daemon(forward):
        until(lambda: shell("ss -Hltn sport 2379"), "the port is forwarded")
        return shell(script.replace("curl", "curl -sS --fail-with-body"))


def define(*kinds):
    """Lets the API server accept objects whose controllers the node lacks."""
    for kind, group in (name.split(".", 1) for name in kinds):
        plural, schema = f"{kind.lower()}s", {"type": "object", "x-kubernetes-preserve-unknown-fields": True}
        version = {"name": "v1", "served": True, "storage": True, "schema": {"openAPIV3Schema": schema}}
        definition = {
            "apiVersion": "apiextensions.k8s.io/v1",
            "kind": "CustomResourceDefinition",
            "metadata": {"name": f"{plural}.{group}", "annotations": {"api-approved.kubernetes.io": "unapproved"}},
            "spec": {"group": group, "scope": "Namespaced", "names": {"kind": kind, "plural": plural}},
        }
        definition["spec"]["versions"] = [version]
        shell(f"kubectl apply -f - <<<'{json.dumps(definition)}'; kubectl wait --for condition=established crd --all")


def test_installs_connects_upgrades_and_uninstalls():
    run(documented("Install"))
    kv.act_as_root(password := kv.generated_password())
    ids = kv.member_ids()
    assert f"hello{password}\n" in follow_notes()
    with daemon(documented("Connect")):
        until(lambda: shell("ss -Hltn sport 2379"), "the port is forwarded")
        assert shell(documented("Connect", 1)).endswith("hello")
    with under_load() as load, load.step("upgrade"):
        shell(documented("Upgrade"))
    kv.uninstall()
    install(kv.GENERATED)
    assert kv.generated_password() == password and kv.member_ids() == ids and "first" in keys()
    shell(documented("Upgrade", 1))
    assert not kv.get("pvc,secrets")["items"]


def test_changes_settings_and_is_scraped():
    define("ServiceMonitor.monitoring.coreos.com", "PrometheusRule.monitoring.coreos.com")
    define("HTTPRoute.gateway.networking.k8s.io")
    shell("""kubectl patch storageclass local --patch '{"allowVolumeExpansion":true}'""")
    install_open(ONE)
    for script in (documented("Change settings"), documented("Change settings", 1), documented("Resources")):
        run(script)
    before = uids()
    for heading, count in (("Storage", 1), ("Quotas", 1), ("Monitoring", 1), ("Network access", 3)):
        for index in range(count):
            run(documented(heading, index))
    assert uids() == before and "tenants/" in request("GET", "/quota")[1]

    Path("rules.json").write_text(json.dumps(kv.get("prometheusrule kv-revgate")["spec"]))
    monitor = kv.get("servicemonitor kv-revgate")["spec"]
    labels = ",".join(map("=".join, monitor["selector"]["matchLabels"].items()))
    discovery = {"role": "endpoints", "kubeconfig_file": os.environ["KUBECONFIG"]}
    discovery["selectors"] = [{"role": "endpoints", "label": labels}]
    port = monitor["endpoints"][0]["port"]
    relabeling = [
        {"source_labels": ["__meta_kubernetes_endpoint_port_name"], "action": "keep", "regex": port},
        {"source_labels": ["__meta_kubernetes_namespace"], "target_label": "namespace"},
    ]
    job = {"job_name": "kv-revgate", "kubernetes_sd_configs": [discovery], "relabel_configs": relabeling}
    intervals = {"scrape_interval": "1s", "evaluation_interval": "1s"}
    Path("config").write_text(json.dumps({"global": intervals, "rule_files": ["rules.json"], "scrape_configs": [job]}))
    query = "/api/v1/query?query=instance:revgate_quota_used:ratio"
    with daemon("prometheus --config.file config --web.listen-address 127.0.0.1:9090"):
        until(lambda: "kv-revgate" in request("GET", query, None, "127.0.0.1", 9090)[1], "a rule has a value")


def test_scales_replaces_a_member_and_recovers_from_a_lost_quorum():
    install_open()
    ids, before = kv.member_ids(), uids()
    with under_load() as load:
        with load.step("scale"):
            run(documented("Scale"))
            shell(documented("Roll back"))
        assert uids() == before
        with load.step("repair one pod first"):
            shell(documented("Rollouts"))
        with load.step("replace"):
            shell(documented("Replace a member"))
    assert ids[1] not in kv.member_ids()
    shell("kubectl delete secret kv-revgate-peer")
    kv.upgrade("")
    run(documented("TLS", 2))
    written = keys(1)
    shell(f"kubectl cordon node; kubectl delete pvc data-{NAMES[0]} data-{NAMES[2]} --wait=false")
    shell(f"kubectl delete pod {NAMES[0]} {NAMES[2]} --grace-period=1; kubectl uncordon node")
    shell(documented("Recover"))
    put("after")
    run(documented("Recover", 1))
    assert [keys(number) for number in range(3)] == [written | {"after"}] * 3


def test_sets_up_authentication_and_tls():
    install_open(ONE)
    assert "hello" in follow_notes()
    kv.upgrade(f"{kv.GENERATED} --wait")
    kv.log_in(kv.generated_password())
    run(documented("Authentication"))
    first = shell(documented("Authentication", 1))
    run(documented("Authentication", 2))
    kv.log_in(password := shell(documented("Authentication", 1)))
    assert not kv.call("auth/authenticate", name="root", password=first)
    variables = f"export REVGATE_ENDPOINT=http://{kv.SERVICE}:2379 REVGATE_PASSWORD={password}"
    run(f"{variables}\n{documented('Authentication', 3)}")
    put("open")
    kv.make_certificates()
    run(f"{documented('TLS').strip()} {kv.AUTH} --wait")
    assert "hellofirst" in follow_notes()
    kv.uninstall()
    define("Certificate.cert-manager.io")
    shell("kubectl create secret generic kv-revgate-tls --from-file=tls.crt --from-file=tls.key --from-file=ca.crt")
    install(f"{ONE} {kv.AUTH}")
    run(documented("TLS", 1))
    shell("helm test kv")


def test_follows_an_etcd_and_takes_over():
    kv.make_certificates()
    url = f"https://{NODE_ADDRESS}:32379"
    flags = "--cert-file tls.crt --key-file tls.key --trusted-ca-file ca.crt"
    urls = f"--listen-client-urls {url},http://127.0.0.1:32378 --advertise-client-urls {url}"
    with daemon(f"{os.environ['ETCD']} {flags} {urls}"):
        for path, fields in (
            ("kv/put", {"key": "YQ==", "value": "Yg=="}),
            ("auth/user/add", {"name": "root", "password": "secret"}),
            ("auth/user/grant", {"user": "root", "role": "root"}),
            ("auth/enable", {}),
        ):
            shell(f"curl -f --retry 60 --retry-connrefused 127.0.0.1:32378/v3/{path} -d '{json.dumps(fields)}'")
        Path("password").write_text("secret\n")
        run(re.sub(r'\["https.*"]', json.dumps([url]), documented("Follow an etcd")).strip() + f" {kv.QUICK}")
        follow_notes()
    run(documented("Follow an etcd", 1))
    assert shell(f"revgate get a --user root:secret --endpoint http://{kv.host(0)}:2379").strip() == "b"


@pytest.fixture
def with_bucket(monkeypatch):
    """Yields a function that points a script at a bucket. The key ends with a line break."""
    os.makedirs("s3/backups")
    monkeypatch.setenv("AWS_ACCESS_KEY_ID", "user")
    monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", "password\n")
    with daemon(f"env MINIO_ROOT_USER=user MINIO_ROOT_PASSWORD=password minio server s3 --address {NODE_ADDRESS}:9000"):
        yield lambda script: script.replace("https://s3.example.com", f"http://{NODE_ADDRESS}:9000")


def back_up(minute):
    return shell(documented("Backups", 2).replace("$(date +%s)", str(minute * 60)))


def test_restores_a_backup_from_a_bucket_only_once(with_bucket):
    install_open("--set backup.keep=2")
    run(with_bucket(documented("Backups", 1)))
    for minute, key in enumerate(["first", "second", "lost"], 29000000):
        put(key)
        back_up(minute)
    assert sorted(os.listdir("s3/backups/default")) == [f"kv-revgate-backup-2900000{n}.db" for n in (1, 2)]
    run(documented("Restore"))
    put("after")
    run(documented("Replace a member").replace(NAMES[1], NAMES[0]))
    assert [keys(number) for number in range(3)] == [{"first", "second", "after"}] * 3


def test_restores_a_backup_from_a_volume_after_failed_attempts():
    install(f"{ONE} {kv.GENERATED} --set backup.keep=2")
    kv.act_as_root(kv.generated_password())
    run(documented("Backups"))
    for minute, key in enumerate(["first", "second", "lost"], 29000000):
        put(key)
        back_up(minute)
    assert len(list(kv.volume("kv-revgate-backup").glob("kv-*"))) == 2
    save_values, uninstall, delete_volumes, restore = documented("Restore").splitlines(keepends=True)
    assert "the volume data-kv-revgate-0 exists" in shell(save_values + uninstall + restore, succeeds=False)
    assert "kv-revgate-restore" in shell(delete_volumes + restore.replace("29000001", "missing"), succeeds=False)
    run("kubectl delete job kv-revgate-restore\n" + uninstall + delete_volumes + restore)
    assert keys() == {"first", "second"}


def test_verifies_the_continuous_backup_and_goes_back_in_time(with_bucket):
    install_open(ONE)
    run(with_bucket(documented("Continuous backup")))
    run(documented("Continuous backup", 1))
    put("kept")
    moment = int(time.time()) + 2
    until(lambda: time.time() > moment + 2, "the moment has passed")
    put("lost")
    assert kv.run_job("verify", 1)
    run(documented("Go back").replace("2026-12-25T09:30:00Z", time.strftime("%FT%TZ", time.gmtime(moment))))
    assert keys() == {"kept"}
    shell("""kubectl patch secret kv-bucket --patch '{"stringData":{"AWS_SECRET_ACCESS_KEY":"wrong"}}'""")
    assert not kv.run_job("verify", 2)


def test_each_block_has_run():
    pages = "".join(page.read_text() for page in [*kv.PAGES, kv.ROOT / "charts/revgate/README.md"])
    assert set(re.findall(r"^```sh\n(.*?)^```$", pages, re.MULTILINE | re.DOTALL)) == kv.USED_BLOCKS
