"""Advice for members that follow an etcd."""


import pytest
from hosts import ETCD, LATEST, SAVED, assert_one_store, linked, move_away, printed, run, start, stop
from kit.client import Refused, b64

on_one_and_three = pytest.mark.parametrize("count", [1, 3])


def follow(hosts, etcd):
    for host in hosts:
        host.flags["--follow"] = etcd.url


def assert_copies(hosts, etcd, data):
    """Checks that the hosts have the data of etcd, and that their writes reach it."""
    assert_one_store(hosts, data)
    hosts[-1].put("forwarded", "write")
    assert etcd.data() == data | {"forwarded": "write"}


@on_one_and_three
def test_a_store_with_data_follows_only_with_empty_data_dirs(site, count):
    [etcd], hosts = site.static(1, program=[ETCD]), site.static(count)
    etcd.save()
    hosts[0].stop()
    follow(hosts[:1], etcd)
    message = hosts[0].refuses("--follow needs an empty store")
    del hosts[0].flags[printed(r"remove (--\w+)", message)[0]]
    hosts[0].start()
    assert_one_store(hosts, SAVED)

    assert "use an empty data dir on all members" in message
    stop(hosts)
    for host in hosts:
        move_away(host.data_dir)
    follow(hosts, etcd)
    start(hosts)
    assert_copies(hosts, etcd, LATEST)


@on_one_and_three
def test_a_copy_of_another_etcd_is_kept(site, count):
    [etcd], [other], hosts = site.static(1, program=[ETCD]), site.static(1, program=[ETCD]), site.new(count)
    etcd.save()
    follow(hosts, etcd)
    start(hosts)
    assert_one_store(hosts, LATEST)
    stop(hosts)
    follow(hosts, other)
    start(hosts)
    message = hosts[0].says("but this is a copy of cluster")
    assert "correct --follow" in message and "The old copy may have\nwrites that etcd has lost" in linked(message)
    stop(hosts)
    follow(hosts, etcd)
    start(hosts)
    assert_copies(hosts, etcd, LATEST)


def test_a_copy_with_the_cluster_id_of_etcd_gets_another_token(site):
    [etcd], [host] = site.static(1, program=[ETCD]), site.new(1)
    # The id depends on the advertised URL.
    host.peer_url, host.cluster = etcd.peer_url, f"{host.name}={etcd.peer_url}"
    follow([host], etcd)
    message = host.start().says("etcd has the same cluster id")
    host.stop()
    host.flags[printed(r"another (--[\w-]+)", message)[0]] = "another"
    assert_copies([host.start_as_told(message, [host])], etcd, SAVED)
    assert "the same cluster id" not in host.log_text()[host.log_start :]


@on_one_and_three
def test_the_alarm_of_etcd_is_disarmed_before_the_takeover(site, count):
    [etcd], hosts = site.static(1, program=[ETCD], flags={"--quota-backend-bytes": 1 << 20}), site.new(count)
    follow(hosts, etcd)
    start(hosts)
    assert_one_store(hosts, SAVED)
    etcd.fill_quota()
    disarm = printed(r"run `(.+?)` there", hosts[0].advice("follow_alarm"))
    finish = ("revgate", "migrate", "finish", "--yes")
    assert printed(r"compact and defragment etcd, and run `(.+?)`", hosts[0].cli(*finish, succeeds=False)) == disarm
    revision = etcd.ask("kv/deleterange", key=b64("large"))["header"]["revision"]
    assert hosts[0].data() == SAVED
    etcd.ask("kv/compaction", revision=revision, physical=True)
    etcd.ask("maintenance/defragment")
    run(*disarm, f"--endpoints={etcd.url}")
    hosts[0].cli(*finish)
    assert_one_store(hosts, SAVED)
    with pytest.raises(Refused):
        etcd.call("kv/put", key=b64("after"))
