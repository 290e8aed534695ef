"""Advice for damaged files, alarms and certificates."""

import shutil

import pytest
from hosts import LATEST, SAVED, VALUE, assert_one_store, flip, linked, move_away, printed, run, start, stop
from kit.client import b64

SCRUB = {"--scrub-interval": "200ms"}
on_one_and_three = pytest.mark.parametrize("count", [1, 3])


def damage_log(host):
    [segment] = [path for path in host.wal_dir.glob("*.wal") if VALUE.encode() in path.read_bytes()]
    flip(segment, VALUE)


@pytest.mark.parametrize("has_wal_dir", [False, True])
@pytest.mark.parametrize("is_missing", [False, True])
def test_a_single_member_continues_without_its_log(site, has_wal_dir, is_missing):
    [host] = site.kubeadm(1, has_wal_dir=has_wal_dir)
    host.save()
    host.stop()
    if is_missing:
        move_away(host.wal_dir)
    else:
        damage_log(host)
    assert_one_store([host.continue_with_restored(host.refuses("to continue with the data file"))], LATEST)


@pytest.mark.parametrize("choice", ["restore a snapshot of it", "stop it with SIGTERM", "add --skip-log-check"])
def test_a_crashed_member_loses_writes_only_by_choice(site, choice):
    [host] = site.kubeadm(1, flags={"--backend-batch-interval": "1h"})
    host.stop()
    host.start().put("later", LATEST["later"])
    host.kill()
    source, restored = host.data_dir, site.root / "restored"
    command = ("revgate", "snapshot", "restore", f"--data-dir={restored}")
    assert choice in run(*command, source, succeeds=False)
    if choice == "add --skip-log-check":
        command += ("--skip-log-check",)
    else:
        host.start().data()
        if choice == "restore a snapshot of it":
            source = site.root / "saved.db"
            host.cli("revgate", "snapshot", "save", source)
        host.stop()
    run(*command, source)
    host.data_dir = restored
    assert_one_store([host.start()], SAVED if choice == "add --skip-log-check" else LATEST)


def test_a_cluster_is_not_forced_from_a_damaged_member(site):
    hosts = site.kubeadm(3)
    damaged, intact, _ = hosts
    damaged.stop()
    intact.save()
    stop(hosts)
    damage_log(damaged)
    damaged.flags["--force-new-cluster"] = intact.flags["--force-new-cluster"] = "true"
    assert "from an intact member" in linked(damaged.refuses("damaged at offset"))
    assert_one_store([intact.start()], LATEST)


def test_a_single_member_with_a_damaged_data_file_is_restored(site):
    [host] = site.kubeadm(1)
    file = host.save()
    host.stop()
    with host.db.open("r+b") as db:
        db.write(bytes(2 * 4096))
    assert "restore the data dir from a backup or a snapshot" in host.refuses("nothing was changed")
    host.restore(file, [host])
    assert_one_store([host.start()], SAVED)


@pytest.mark.parametrize("choice", ["restore both from the same backup", "restore a snapshot"])
def test_a_single_member_with_an_older_log_is_restored(site, choice):
    [host] = site.kubeadm(1)
    host.stop()
    backup = shutil.copytree(host.data_dir, site.root / "backup")
    file = host.start().save()
    host.stop()
    shutil.rmtree(host.wal_dir)
    shutil.copytree(backup / "member/wal", host.wal_dir)
    assert choice in host.refuses("does not match the data file")
    if choice == "restore a snapshot":
        host.restore(file, [host])
    else:
        move_away(host.data_dir)
        backup.rename(host.data_dir)
    assert_one_store([host.start()], SAVED)


def test_a_running_member_with_a_damaged_log_is_saved(site):
    [host] = site.kubeadm(1, flags=SCRUB)
    host.save()
    damage_log(host)
    advice = host.advice("damaged", "snapshot save")
    host.cli(*printed(r"run `(.+?)` now, and restore that snapshot", advice))
    host.stop()
    host.restore("FILE", [host])
    assert_one_store([host.start()], LATEST)


def test_keys_are_copied_from_a_member_that_would_not_start_again(site):
    [host] = site.kubeadm(1, flags=SCRUB)
    file = host.save()
    flip(host.db, "account")
    assert "copy the keys that you need now, then restore a backup" in host.advice("damaged", "do not restart")
    copied = host.cli("revgate", "get", "later").strip()
    host.stop()
    host.restore(file, [host])
    host.start().put("later", copied)
    assert_one_store([host], LATEST)


def test_a_damaged_copy_is_read_apart_from_its_cluster(site):
    hosts, [copy] = site.static(3), site.new(1)
    hosts[0].save()
    hosts[0].stop()
    shutil.copytree(hosts[0].data_dir, copy.data_dir)
    hosts[0].start()
    damage_log(copy)
    flip(copy.db, LATEST["later"])
    message = copy.refuses("only that member can ask for its repair")
    assert "A damaged data file needs `--skip-hash-check`" in linked(message)
    command = ("revgate", "snapshot", "restore", *printed(r"to read (\S+),", message), "--data-dir=read")
    command += ("--skip-log-check",)
    run(*command, *printed(r"restore the damaged file with (\S+)", run(*command, succeeds=False)))
    copy.data_dir = site.root / "read"
    assert copy.start().data()["account"] == VALUE
    assert_one_store(hosts, LATEST)


def test_a_member_with_repeated_repairs_gets_another_disk(site):
    hosts = site.kubeadm(3)
    first = hosts[0]
    for _ in range(2):
        first.stop()
        flip(first.db, VALUE)
        first.start().says("repaired this member")
    advice = first.advice("repairs_repeated")
    first.stop()
    first.start_as_told(advice, hosts)
    assert_one_store(hosts, SAVED)


def test_the_alarm_of_an_intact_single_member_is_disarmed(site):
    [host] = site.kubeadm(1)
    host.ask("maintenance/alarm", action="ACTIVATE", alarm="CORRUPT", memberID=host.members()[0]["ID"])
    advice = host.advice("corrupt")
    host.stop()
    run(*printed(r"run `(.+?)` on its data file", advice), host.db)
    host.start().data()
    host.cli(*printed(r"start the member and run `(.+?)`", advice))
    assert_one_store([host], SAVED)


@on_one_and_three
def test_deletes_and_a_compaction_end_a_full_quota(site, count):
    hosts = site.static(count, flags={"--quota-backend-bytes": 1 << 20, "--compact-before-full": "false"})
    first = hosts[0]
    first.fill_quota()
    assert "Delete keys that are not needed, and compact to a recent revision" in first.advice("quota_full")
    first.ask("kv/compaction", revision=first.ask("kv/deleterange", key=b64("large"))["header"]["revision"])
    assert_one_store(hosts, SAVED)


@pytest.mark.parametrize(("count", "kind"), [(1, "client"), (3, "peer")])
def test_an_automatic_certificate_is_deleted(site, count, kind):
    hosts = site.new(count, flags={"--auto-tls": "true", "--peer-auto-tls": "true"})
    first = hosts[0]
    first.listen_urls += ",https://127.0.0.1:0"
    for host in hosts:
        host.peer_url = host._listen_peer_url = host.peer_url.replace("http:", "https:")
        host.cluster = host.cluster.replace("http:", "https:")
    folder = first.data_dir / "fixtures" / kind
    folder.mkdir(parents=True)
    key = ("-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-keyout", folder / "key.pem")
    usage = ("-subj", "/CN=peer", "-addext", "basicConstraints=CA:FALSE")
    run("openssl", "req", "-x509", "-days", 1, *key, *usage, "-out", folder / "cert.pem")
    start(hosts)
    site.fill(hosts)
    [name] = printed(r"delete the files below `(\w+)` in the data directory", first.advice("certificate_expiring"))
    for path in (first.data_dir / name).rglob("*.pem"):
        path.unlink()
    first.stop()
    first.start()
    assert_one_store(hosts, SAVED)
    assert "certificate_expiring" not in first.cli("revgate", "doctor", "--json", succeeds=None)
