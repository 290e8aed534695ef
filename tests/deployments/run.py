"""Runs a cluster of three members with the files of one deployment tool.

Usage: run.py TOOL DIRECTORY. REVGATE names the server, and ETCDCTL the client.
"""

import pathlib
import signal
import sys

from clients import Client
from host import Host, until
from kit.client import unb64
from tools import TOOLS

LOG_LINES_SHOWN = 15


def start_together(tool, hosts):
    for host in hosts:
        tool.start(host, hosts)
    for host in hosts:
        tool.wait_until_ready(host)


def start_one_by_one(tool, hosts):
    tool.start(hosts[0], hosts[:1])
    tool.wait_until_ready(hosts[0])
    for count in range(2, len(hosts) + 1):
        join(tool, hosts[:count])


def join(tool, members):
    """Adds the last member as a learner, starts it, and promotes it. Like the tools, it repeats refused calls."""
    first, new = members[0], members[-1]
    add = ["member", "add", new.name, "--learner", f"--peer-urls={new.peer_url}"]
    added = until(f"{new.name} is added", lambda: tool.client.etcdctl(first, *add))
    tool.start(new, members)
    new.wait_until("is promoted", lambda: tool.client.etcdctl(first, "member", "promote", f"{added['member']['ID']:x}"))
    tool.wait_until_ready(new)


def member_ids(client, hosts):
    """Checks that each member lists the hosts as the voters of one cluster. Returns their IDs."""
    expected = [(host.name, [host.peer_url], [host.client_url], False) for host in hosts]
    ids = set()
    for host in hosts:
        listed = client.etcdctl(host, "member", "list")
        members = sorted(listed["members"], key=lambda member: member.get("name", ""))
        found = [(m.get("name"), m["peerURLs"], m.get("clientURLs"), m.get("isLearner", False)) for m in members]
        assert found == expected, f"{host.name} lists {found}"
        ids.add((listed["header"]["cluster_id"], *(member["ID"] for member in members)))
    assert len(ids) == 1, ids
    return ids


def check_keys(client, host, expected):
    found = client.etcdctl(host, "get", "", "--prefix").get("kvs", [])
    keys = {unb64(pair["key"]).decode() for pair in found}
    assert keys == expected, f"{host.name} has the keys {keys}, not {expected}"


def check_ports(tool, host):
    anonymous = Client(tool.client.authority, None)
    for address in (host.address, "127.0.0.1"):
        assert anonymous.is_refused(address, host.client_port), f"{address} accepts clients without a certificate"
    anonymous_peer = Client(tool.peer_authority, None)
    assert anonymous_peer.is_refused(host.address, host.peer_port), f"{host.name} accepts peers without a certificate"
    tool.check_http(host)


def run(tool, hosts):
    client = tool.client
    (start_one_by_one if tool.grows else start_together)(tool, hosts)
    keys = {host.name for host in hosts}
    for host in hosts:
        client.etcdctl(host, "put", host.name, "value")
    ids = member_ids(client, hosts)
    for host in hosts:
        check_keys(client, host, keys)
        check_ports(tool, host)

    for host, other in zip(hosts, hosts[1:] + hosts[:1], strict=True):
        host.shut_down()
        key = f"without-{host.name}"
        other.wait_until("accepts a write", lambda other=other, key=key: client.etcdctl(other, "put", key, "value"))
        keys.add(key)
        tool.restart(host, hosts)
        tool.wait_until_ready(host)
        check_keys(client, host, keys)
    assert member_ids(client, hosts) == ids

    for host in hosts:
        check_ports(tool, host)
        assert (host.root / tool.data_dir / "member").is_dir(), f"{host.name} did not use its data directory"
        assert not list(host.working_directory.iterdir()), f"{host.name} wrote to its working directory"


def main(name, directory):
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("terminated"))
    work = pathlib.Path(directory)
    hosts = [Host(work, number) for number in (1, 2, 3)]
    try:
        run(TOOLS[name](work, hosts), hosts)
    except Exception:
        for host in hosts:
            tail = host.log.read_text().splitlines()[-LOG_LINES_SHOWN:]
            print(f"--- log of {host.name}", *tail, sep="\n", flush=True)
        raise
    finally:
        for host in hosts:
            host.close()


if __name__ == "__main__":
    main(*sys.argv[1:])
