"""Advice for the files of etcd."""

import shutil

import pytest
from hosts import (
    ETCD,
    LATEST,
    SAVED,
    assert_one_store,
    linked,
    move_away,
    printed,
    restore_command,
    run,
    start,
    stop,
)

REFUSAL = "belongs to etcd"
with_both_layouts = pytest.mark.parametrize("has_wal_dir", [False, True])


def swap(site, hosts):
    for host in hosts:
        host.command = site.swapped


@with_both_layouts
def test_a_single_etcd_is_restored_by_the_command(site, has_wal_dir):
    [host] = site.kubeadm(1, [ETCD], has_wal_dir=has_wal_dir)
    host.stop()
    swap(site, [host])
    assert_one_store([host.continue_with_restored(host.refuses(REFUSAL))], SAVED)


def test_a_restore_asks_for_the_separate_log(site):
    [host] = site.kubeadm(1, [ETCD], has_wal_dir=True)
    host.stop()
    swap(site, [host])
    wal_dir = host.flags.pop("--wal-dir")
    command = restore_command(host.refuses(REFUSAL))
    run(*command, *printed(r"name etcd's --wal-dir with (\S+),", run(*command, succeeds=False)), wal_dir)
    host.data_dir = command[-1]
    assert_one_store([host.start()], SAVED)


@pytest.mark.parametrize("choice", ["restore a snapshot of it", "stop it with SIGTERM", "add --skip-log-check"])
def test_a_crashed_etcd_loses_writes_only_by_choice(site, choice):
    [host] = site.kubeadm(1, [ETCD], flags={"--backend-batch-interval": "1h"})
    host.save()
    host.kill()
    swap(site, [host])
    command = restore_command(host.refuses(REFUSAL))
    assert choice in run(*command, succeeds=False)
    if choice == "add --skip-log-check":
        command.append(choice.split()[-1])
    else:
        host.command = [ETCD]
        host.start().says("notifying init daemon")
        if choice == "restore a snapshot of it":
            command[3] = "etcd.db"
            host.cli("revgate", "snapshot", "save", command[3])
        host.stop()
        swap(site, [host])
    run(*command)
    host.data_dir = command[command.index("--data-dir") + 1]
    assert_one_store([host.start()], SAVED if choice == "add --skip-log-check" else LATEST)


def test_a_running_etcd_gets_no_command(site):
    [etcd], [host] = site.kubeadm(1, [ETCD]), site.new(1)
    host.data_dir = etcd.data_dir
    assert "If the error has none, [move with a snapshot]" in linked(host.refuses(REFUSAL))


@with_both_layouts
def test_a_cluster_of_etcd_moves_only_as_a_whole(site, has_wal_dir):
    # The flag spares the 5 s that etcd waits before it adds another member.
    hosts = site.kubeadm(3, [ETCD], has_wal_dir=has_wal_dir, flags={"--strict-reconfig-check": "false"})
    first = hosts[0]
    first.stop()
    swap(site, [first])
    assert "Start etcd on this host again" in linked(first.refuses(REFUSAL))
    source = [f"--source-wal-dir={first.wal_dir}"] * has_wal_dir
    assert "stop all members" in run("revgate", "snapshot", "restore", first.db, "--data-dir=alone", *source)
    first.command = [ETCD]
    first.start()
    assert_one_store(hosts, SAVED)

    file = first.save()
    for host in hosts:
        host.kill()
    swap(site, hosts)
    for host in hosts:
        assert "stop all members" not in host.restore(file, hosts)
        if has_wal_dir:
            assert "give it an empty `--wal-dir`" in linked(host.refuses(REFUSAL))
            move_away(host.wal_dir)
    start(hosts)
    assert_one_store(hosts, SAVED)


def test_one_member_of_etcd_with_the_flags_of_a_cluster_gets_no_command(site):
    [etcd], hosts = site.kubeadm(1, [ETCD]), site.new(3)
    etcd.stop()
    hosts[0].data_dir = etcd.data_dir
    message = hosts[0].refuses(REFUSAL)
    assert "--initial-cluster lists 3 members" in message and "move all members together" in linked(message)


def test_the_log_of_etcd_without_its_data_dir_starts_no_store(site):
    [host] = site.kubeadm(1, [ETCD], has_wal_dir=True)
    host.stop()
    swap(site, [host])
    volume = move_away(host.data_dir)
    assert "that its volume is mounted" in linked(host.refuses(REFUSAL))
    volume.rename(host.data_dir)
    assert_one_store([host.continue_with_restored(host.refuses(REFUSAL))], SAVED)


@pytest.mark.parametrize("count", [1, 3])
def test_the_directory_of_etcdutl_is_restored_again(site, count):
    hosts = site.kubeadm(count)
    file = hosts[0].save()
    stop(hosts)
    for host in hosts:
        host.restore(file, hosts, "etcdutl")
        message = host.refuses(REFUSAL)
        if count == 1:
            host.continue_with_restored(message)
        else:
            assert "with the same snapshot and flags, on each host" in linked(message)
            host.restore(file, hosts)
            host.start()
    assert_one_store(hosts, SAVED)


def test_a_snapshot_of_a_cluster_in_the_place_of_the_data_file_is_restored(site):
    hosts = site.static(3, program=[ETCD])
    file = hosts[0].save()
    for host in hosts:
        host.kill()
    swap(site, hosts)
    for host in hosts:
        move_away(host.data_dir)
        host.db.parent.mkdir(parents=True)
        shutil.copy(file, host.db)
        assert "a snapshot in the place of" in linked(host.refuses("a cluster of 3 members"))
        host.restore(file, hosts)
    start(hosts)
    assert_one_store(hosts, SAVED)
