"""The address 0.0.0.0 under both names of the program. Each test has a network with only a loopback interface."""

import os
import re
import subprocess

import pytest
from kit.certificates import Authority
from kit.launcher import Process
from members import REVGATE, environment

CLIENT, PEER, METRICS, HTTP = PORTS = (2379, 2380, 2381, 2382)
IPV4, IPV6 = "127.0.0.1", "::1"
CONNECTS = "exec 3<>/dev/tcp/$0/$1"


def peer_tls(authority, name):
    certificate, key = authority.issue(name)
    files = [f"--peer-cert-file={certificate}", f"--peer-key-file={key}", f"--peer-trusted-ca-file={authority.file}"]
    return [*files, "--peer-client-cert-auth"]


class Network:
    def __init__(self, stack, directory):
        self.stack, self.directory = stack, directory
        (directory / "etcd").symlink_to(REVGATE)
        self.programs = {"revgate": [REVGATE, "serve"], "as etcd": [directory / "etcd"], "etcd": [os.environ["ETCD"]]}
        command = ["unshare", "--net", "--map-root-user", "sh", "-c", "ip link set lo up && echo up && exec cat"]
        holder = stack.enter_context(subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE))
        assert holder.stdout.readline() == b"up\n"
        self.enter = ["nsenter", f"--target={holder.pid}", "--user", "--net", "--preserve-credentials"]

    def succeeds(self, *command):
        return subprocess.run([*self.enter, *command], env=environment(), capture_output=True).returncode == 0

    def set(self, sysctl):
        assert self.succeeds("sh", "-c", f"echo 1 >/proc/sys/net/ipv6/{sysctl}")

    def accepting(self, address):
        return [port for port in PORTS if self.succeeds("bash", "-c", CONNECTS, address, str(port))]

    def is_ready(self, address, port):
        host = f"[{address}]" if ":" in address else address
        return self.succeeds("curl", "--fail", "--max-time", "30", f"http://{host}:{port}/readyz")

    def start(self, program, name, *flags):
        command = [
            *self.enter,
            *self.programs[program],
            f"--name={name}",
            f"--data-dir={self.directory / name}",
            *flags,
        ]
        process = Process(command, self.directory / f"{name}.log", environment())
        self.stack.callback(process.close)
        return process.start()

    def serve(self, program, *hosts):
        """Starts a member that has each kind of listener on all `hosts`."""

        def urls(port, scheme="http"):
            return ",".join(f"{scheme}://{host}:{port}" for host in hosts)

        member = self.start(
            program,
            "single",
            *["--allow-anonymous"] * (program == "revgate"),
            f"--listen-client-urls={urls(CLIENT)}",
            f"--listen-client-http-urls={urls(HTTP)}",
            f"--listen-metrics-urls={urls(METRICS)}",
            f"--listen-peer-urls={urls(PEER, 'https')}",
            f"--advertise-client-urls=http://{IPV4}:{CLIENT}",
            f"--initial-advertise-peer-urls=https://{IPV4}:{PEER}",
            *peer_tls(Authority(self.directory), "single"),
        )
        return member.wait_ready(lambda: self.is_ready(IPV4, HTTP) and self.is_ready(IPV4, METRICS))


@pytest.fixture
def network(stack, tmp_path):
    return Network(stack, tmp_path)


def says_only_ipv4(member):
    return any(re.search(r"0\.0\.0\.0", line) and "IPv4" in line for line in member.log_text().splitlines())


@pytest.mark.parametrize("program", ["as etcd", "etcd"])
@pytest.mark.parametrize("sysctl", [None, "bindv6only"])
def test_under_the_name_etcd_the_wildcard_accepts_both_families(network, program, sysctl):
    if sysctl:
        network.set(sysctl)
    network.serve(program, "0.0.0.0")
    assert network.accepting(IPV4) == network.accepting(IPV6) == list(PORTS)
    assert network.is_ready(IPV6, HTTP) and network.is_ready(IPV6, METRICS)


def test_under_the_name_etcd_a_member_starts_without_ipv6(network):
    network.set("conf/all/disable_ipv6")
    network.serve("as etcd", "0.0.0.0")
    assert (network.accepting(IPV4), network.accepting(IPV6)) == (list(PORTS), [])


@pytest.mark.parametrize("program", ["as etcd", "revgate"])
@pytest.mark.parametrize("hosts", [("0.0.0.0", "[::1]"), ("[::1]", "0.0.0.0")], ids=" ".join)
def test_another_url_may_name_an_ipv6_address_with_the_same_port(network, program, hosts):
    network.serve(program, *hosts)
    assert network.accepting(IPV4) == network.accepting(IPV6) == list(PORTS)


def test_another_kind_of_listener_may_name_an_ipv6_address_with_the_same_port(network):
    flags = [f"--listen-client-urls=http://0.0.0.0:{CLIENT}", f"--listen-metrics-urls=http://[::1]:{CLIENT}"]
    member = network.start("as etcd", "single", f"--advertise-client-urls=http://{IPV4}:{CLIENT}", *flags)
    member.wait_ready(lambda: network.is_ready(IPV4, CLIENT) and network.is_ready(IPV6, CLIENT))


def test_under_the_own_name_the_wildcard_accepts_only_ipv4_and_the_log_says_so(network):
    member = network.serve("revgate", "0.0.0.0")
    assert (network.accepting(IPV4), network.accepting(IPV6)) == (list(PORTS), [])
    assert says_only_ipv4(member), member.log_text()


@pytest.mark.parametrize("program", ["as etcd", "revgate"])
def test_a_specific_address_stays_as_it_is(network, program):
    member = network.serve(program, IPV4)
    assert (network.accepting(IPV6), network.accepting("127.0.0.2")) == ([], [])
    assert "IPv4" not in member.log_text()


def test_peers_over_ipv4_match_the_addresses_in_their_certificates(network, tmp_path):
    """A socket for both families reports such a peer as ::ffff:127.0.0.1."""
    authority, ports = Authority(tmp_path), {"a": (2379, 2380), "b": (3379, 3380)}
    cluster = ",".join(f"{name}=https://{IPV4}:{peer}" for name, (_, peer) in ports.items())
    for name, (client, peer) in ports.items():
        last = network.start(
            "as etcd",
            name,
            f"--listen-client-urls=http://0.0.0.0:{client}",
            f"--advertise-client-urls=http://{IPV4}:{client}",
            f"--listen-peer-urls=https://0.0.0.0:{peer}",
            f"--initial-advertise-peer-urls=https://{IPV4}:{peer}",
            f"--initial-cluster={cluster}",
            *peer_tls(authority, name),
        )
    last.wait_ready(lambda: all(network.is_ready(IPV4, client) for client, _ in ports.values()))
