"""Advice to add, remove, rejoin and force members."""

import pytest
from hosts import LATEST, REVGATE, SAVED, assert_one_store, linked, listing, move_away, printed, stop

VOTERS_MAX = 9


@pytest.mark.parametrize("volume_returns", [True, False])
def test_a_member_starts_without_its_data(site, volume_returns):
    hosts = site.static(3)
    first = hosts[0]
    first.stop()
    volume = move_away(first.data_dir)
    to_check, _, if_lost = first.refuses("has recorded a different data dir").partition("if the data is lost")
    if volume_returns:
        assert "its volume is mounted" in to_check
        move_away(first.data_dir)
        volume.rename(first.data_dir)
        first.start()
    else:
        first.start_as_told(if_lost, hosts)
    assert_one_store(hosts, SAVED)


@pytest.mark.parametrize("volume_returns", [True, False])
def test_a_member_that_lists_only_itself_creates_no_second_cluster(site, volume_returns):
    hosts = site.kubeadm(3)
    first = hosts[0]
    first.stop()
    hosts[1].save()
    volume = move_away(first.data_dir)
    # The member listens for five of its own intervals, which a busy machine must not exceed.
    usual = dict(first.flags)
    first.flags |= {"--heartbeat-interval": 500, "--election-timeout": 2500}
    message = first.start().says("a running cluster lists its peer URL")
    assert not first.data_dir.exists()
    if volume_returns:
        volume.rename(first.data_dir)
    else:
        first.stop()
        first.flags = usual
        first.start_as_told(message.partition("If the data is lost")[2], hosts)
    assert_one_store(hosts, LATEST)


def test_a_removed_member_rejoins(site):
    hosts = site.kubeadm(3, [REVGATE, "serve"])
    first = hosts[0]
    first.stop()
    hosts[1].save()
    hosts[1].cli("revgate", "member", "del", first.name)
    first.start().says("was removed from the cluster")
    first.stop()
    first.start_as_told(first.refuses("to add it again"), hosts).says("joining again")
    assert_one_store(hosts, LATEST)


@pytest.mark.parametrize("count", [1, 3])
def test_an_added_member_is_removed_or_started(site, count):
    hosts, [unneeded], [added] = site.static(count), site.new(1), site.new(1)
    first = hosts[0]
    first.cli("revgate", "member", "add", unneeded.peer_url)
    advice = first.advice("follower_unreachable", "not needed")
    first.cli(*printed(r"remove it with `(.+?)`", advice), unneeded.peer_url)
    assert_one_store(hosts, SAVED)
    first.cli("revgate", "member", "add", added.peer_url)
    added.start_as_told(first.advice("follower_unreachable", "not needed"), [*hosts, added])
    assert_one_store([*hosts, added], SAVED)


@pytest.mark.parametrize("is_replacement", [True, False])
def test_a_new_member_has_the_name_of_another_one(site, is_replacement):
    hosts, [new] = site.static(3), site.new(1)
    old = hosts.pop()
    new.flags |= {"--name": old.name, "--initial-cluster-state": "existing"}
    new.cluster = f"{listing(hosts)},{old.name}={new.peer_url}"
    if is_replacement:
        old.stop()
    message = new.start().says("has the same name")
    assert "change --name" in message and "If the replacement has a different peer URL, remove" in linked(message)
    if is_replacement:
        hosts[0].cli("revgate", "member", "del", old.name)
    else:
        new.stop()
        hosts.append(old)
        new.flags["--name"], new.cluster = new.name, listing([*hosts, new])
        new.start()
    assert_one_store([*hosts, new], SAVED)


def test_a_member_is_removed_to_add_another_one(site):
    hosts = site.static(3)
    first, [*added, last] = hosts[0], site.new(VOTERS_MAX - 2)
    for host in added:
        first.cli("revgate", "member", "add", host.peer_url)
    assert "remove a member first" in first.cli("revgate", "member", "add", last.peer_url, succeeds=False)
    first.cli("revgate", "member", "del", added[0].peer_url)
    first.cli("revgate", "member", "add", last.peer_url)
    first.cli("revgate", "member", "retain", *(host.name for host in hosts))
    assert_one_store(hosts, SAVED)


def test_a_cluster_is_forced_from_another_member_than_an_empty_one(site):
    hosts = site.static(3)
    empty, survivor, _ = hosts
    stop(hosts)
    move_away(empty.data_dir)
    empty.flags["--force-new-cluster"] = "true"
    assert "or use another member" in empty.refuses("this member has no data")
    survivor.flags["--force-new-cluster"] = "true"
    assert "restart without the flag before you add members" in survivor.start().says("removed all other members")
    assert survivor.data() == SAVED
    survivor.stop()
    del survivor.flags["--force-new-cluster"]
    survivor.start()
    assert_one_store([survivor], SAVED)
