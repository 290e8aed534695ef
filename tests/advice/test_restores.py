"""Advice during and after a restore, and for directories that do not fit the flags."""

import re
import resource
import shutil

import pytest
from hosts import (
    LATEST,
    REVGATE,
    SAVED,
    assert_one_store,
    linked,
    listing,
    move_away,
    printed,
    run,
    start,
    stop,
    until,
)
from kit.launcher import Process

on_one_and_three = pytest.mark.parametrize("count", [1, 3])


def restore_all(hosts, file, *flags):
    stop(hosts)
    for host in hosts:
        host.restore(file, hosts, flags=flags)
    start(hosts)


@pytest.mark.parametrize("keeps_cluster", [True, False])
def test_one_member_is_restored_beside_a_running_cluster(site, keeps_cluster):
    hosts = site.static(3)
    first, file = hosts[0], hosts[0].save()
    first.stop()
    # The first host of kubeadm, after a move by snapshot.
    first.command, first.cluster = site.swapped, listing([first])
    del first.flags["--initial-cluster-state"]
    first.restore(file, hosts)
    to_restore, to_keep = first.refuses("this member was restored, but").split("; to keep the data of the others")
    if keeps_cluster:
        first.start_as_told(to_keep, hosts)
    else:
        assert "stop all members and restore the same snapshot on each" in to_restore
        restore_all(hosts, file)
    assert_one_store(hosts, LATEST if keeps_cluster else SAVED)


@pytest.mark.parametrize("keeps_cluster", [True, False])
def test_a_member_that_is_restored_as_the_only_one_waits_for_a_decision(site, keeps_cluster):
    hosts = site.static(3)
    first, file = hosts[0], hosts[0].save()
    first.stop()
    assert "Stop all members" in linked(first.restore(file, [first]).partition("\n")[0])
    page = linked(first.start().says("waiting for a member"))
    if keeps_cluster:
        first.stop()
        first.start_as_told(next(row for row in page.splitlines() if "Keep the data" in row), hosts)
    else:
        restore_all(hosts, file)
    assert_one_store(hosts, LATEST if keeps_cluster else SAVED)


@pytest.mark.parametrize("choice", ["the volumes of both are mounted", "restore the same snapshot on all members"])
def test_a_restored_member_meets_an_empty_one(site, choice):
    file, hosts = site.static(1)[0].save(), site.new(3)
    for host in hosts:
        host.restore(file, hosts)
    volume = move_away(hosts[1].data_dir)
    start(hosts[:2])
    refused = until(lambda: [host for host in hosts[:2] if host.exit_code()], "a member exits")[0]
    message = refused.says("has different initial data")
    assert choice in message and "Restore the same file for each member" in linked(message)
    if "mounted" in choice:
        stop(hosts)
        move_away(hosts[1].data_dir)
        volume.rename(hosts[1].data_dir)
        start(hosts)
    else:
        restore_all(hosts, file)
    assert_one_store(hosts, SAVED)


def test_a_restore_with_other_flags_than_the_start_is_repeated(site):
    file, hosts = site.static(1)[0].save(), site.new(3)
    run("revgate", "snapshot", "restore", file, "--data-dir", hosts[0].data_dir)
    assert "--initial-cluster $cluster" in linked(hosts[0].refuses("created with different values"))
    restore_all(hosts, file)
    assert_one_store(hosts, SAVED)


def test_a_restored_member_needs_its_name(site):
    file, hosts = site.static(1)[0].save(), site.new(3)
    for host in hosts:
        assert "restore the same file with the same options for the other members" in host.restore(file, hosts)
    first = hosts[0]
    first.flags["--name"], first.cluster = "other", f"other={first.peer_url}"
    assert "use the --name of that command" in first.refuses("a cluster of 3 members")
    first.flags["--name"], first.cluster = first.name, listing(hosts)
    start(hosts)
    assert_one_store(hosts, SAVED)


@on_one_and_three
def test_an_interrupted_restore_is_repeated(site, count):
    file, hosts = site.static(1)[0].save(), site.new(count)
    first = hosts[0]
    command = ("revgate", "snapshot", "restore", file, f"--name={first.name}", *first.identity())

    def limit_files():
        resource.setrlimit(resource.RLIMIT_FSIZE, (4096, 4096))

    run(*command, succeeds=False, preexec_fn=limit_files)
    assert "choose an empty directory" in run(*command, succeeds=False)
    assert "empty the directory, and run revgate snapshot restore again" in first.refuses("was interrupted")
    for path in first.data_dir.iterdir():
        shutil.rmtree(path)
    run(*command)
    for host in hosts[1:]:
        host.restore(file, hosts)
    start(hosts)
    assert_one_store(hosts, SAVED)


@on_one_and_three
def test_the_old_log_is_moved_away_after_a_restore(site, count):
    hosts = site.static(count, has_wal_dir=True)
    file = hosts[0].save()
    stop(hosts)
    for host in hosts:
        host.restore(file, hosts)
        assert "restored on purpose, move the files of the old log away" in host.refuses("does not belong to the data")
        move_away(host.wal_dir)
    start(hosts)
    assert_one_store(hosts, SAVED)


@on_one_and_three
def test_a_store_without_further_revisions_is_restored(site, count):
    file, hosts = site.static(1)[0].save(), site.new(count)
    # revgate refuses such a bump.
    run("etcdutl", "snapshot", "restore", file, "--data-dir=bumped", f"--bump-revision={2**63 - 5}", "--mark-compacted")
    restore_all(hosts, "bumped", "--keep-revision")
    hosts[0].data()
    put = ("revgate", "put", "key", "value")
    error = until(lambda: re.search("exhausted.*", hosts[0].cli(*put, succeeds=None)), "a write is refused")
    assert "restore a snapshot from before the last revision bump" in error[0]
    restore_all(hosts, file)
    assert_one_store(hosts, SAVED)


def test_a_store_in_the_default_place_is_kept(site):
    [host] = site.new(1)
    host.data_dir = site.root / "revgate.data"
    site.fill([host.start()])
    file = host.save()
    host.stop()

    def start_as_etcd(*flags):
        host.child = Process([*site.swapped, *without_data_dir, *flags], host.log).start().child
        return host

    without_data_dir = [flag for flag in host.arguments()[2:] if not flag.startswith("--data-dir")]
    flags = printed(r"start with (--data-dir [\w./]+)", start_as_etcd().says("stays in use instead of"))
    host.stop()
    assert_one_store([start_as_etcd(*flags)], LATEST)
    host.stop()

    other = site.root / f"{host.name}.etcd"
    run(REVGATE, "snapshot", "restore", file, "--data-dir", other)
    assert "or move the other away" in run(*site.swapped, *without_data_dir, succeeds=False)
    move_away(other)
    assert_one_store([start_as_etcd()], LATEST)
