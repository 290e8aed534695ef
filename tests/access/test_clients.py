"""Clients on other machines, and under foreign host names."""

import pytest
from kit.client import b64, fetch, until
from kit.launcher import HOST, Member, free_port
from servers import exchange, open_socket
from support import (
    ELSEWHERE,
    PASSWORD,
    REMEDIES,
    REVGATE,
    WITH_PASSWORD,
    Site,
    answer,
    as_root,
    exposed,
    metrics_listener,
    refusal_of,
    remote,
    run,
)

KEY = {"key": b64("payroll/anna")}
DATA = [
    ("GET", "/kv/payroll/anna", None),
    ("GET", "/kv/?watch&initial", None),
    ("PUT", "/kv/a", "1"),
    ("PUT", "/lock/a", "holder"),
    ("GET", "/quota", None),
    ("POST", "/v3/kv/range", KEY),
    ("POST", "/v3/watch", {"create_request": KEY}),
    ("POST", "/v3/lease/keepalive", {"ID": 1}),
    ("POST", "/v3/maintenance/snapshot", {}),
    ("POST", "/v3/auth/user/add", {"name": "root", "password": "mine"}),
    ("POST", "/v3/cluster/member/add", {"peerURLs": [f"http://{ELSEWHERE}:1"]}),
    ("POST", "/upgrade/finish", None),
    *(("GET", f"/debug/{name}", None) for name in ("usage", "cluster", "pipeline", "watchers")),
]
PROBES = ["/health", "/livez", "/readyz", "/readyz/non_learner"]


def names_the_remedies(text: str) -> bool:
    return all(remedy in text for remedy in REMEDIES)


def opened(member: Member) -> Member:
    """Starts a member that has a password, and disables authentication."""
    as_root(member.run().url, "auth/disable")
    fetch(f"{member.url}/kv/payroll/anna", "PUT", "1000")
    return member


@pytest.mark.parametrize("host", ["0.0.0.0", "[::]", ELSEWHERE])
def test_an_open_store_starts_beyond_loopback_only_if_that_is_allowed(site: Site, host: str) -> None:
    member = site.member().run()
    fetch(f"{member.url}/kv/a", "PUT", "kept")
    member.stop()
    log = refusal_of(exposed(member, host))
    assert names_the_remedies(log) and member.listen_urls in log
    member.env["REVGATE_ALLOW_ANONYMOUS"] = "true"
    assert member.start().wait_ready(lambda: fetch(f"{remote(member.url)}/kv/a") == b"kept")
    assert run("etcdctl", f"--endpoints={remote(member.url)}", "put", "b", "1").returncode == 0


def test_under_the_name_etcd_clients_and_peers_need_no_setting(site: Site) -> None:
    member = exposed(site.member(program=str(site.directory / "etcd")))
    member._listen_peer_url = f"http://0.0.0.0:{member.peer_port}"
    fetch(f"{remote(member.run().url)}/kv/a", "PUT", "1")
    assert answer(f"{member.url}/kv/a", Origin="https://site.example")[0] == 403
    assert answer(f"{member.url}/kv/a", Host="site.example")[0] == 421


def test_a_password_in_a_variable_closes_the_store_before_its_first_response(site: Site) -> None:
    member = exposed(site.member("--log-level=debug", **WITH_PASSWORD)).start()
    url = f"{remote(member.url)}/kv/a"
    assert until(lambda: answer(f"{member.url}/kv/a", "PUT", "1"), "a response", 0, tolerate=OSError)[0] == 401
    assert answer(url, "PUT", "1")[0] == 401
    assert run("curl", "--fail", "--user", f"root:{PASSWORD}", "-XPUT", "-d1", url).returncode == 0
    assert run("etcdctl", f"--endpoints={remote(member.url)}", f"--user=root:{PASSWORD}", "get", "a").stdout == "a\n1\n"
    member.stop()
    assert PASSWORD not in member.log_text()
    # Authentication is stored, so a later start needs no password.
    del member.env["REVGATE_ROOT_PASSWORD"]
    member.run()
    assert answer(url)[0] == 401


@pytest.mark.parametrize("host", ["0.0.0.0", "[::]"])
def test_without_authentication_other_machines_get_only_probes_and_metrics(site: Site, host: str) -> None:
    socket = site.directory / "socket"
    member = exposed(site.member(**WITH_PASSWORD), host)
    member.listen_urls += f",unix://{socket}"
    url = remote(opened(member).url)
    for method, path, body in DATA:
        status, text = answer(url + path, method, body, Authorization="any.1")
        assert status == 403 and names_the_remedies(text), (path, text)
    assert open_socket(f"{url}/v3/watch").status == 403
    assert b"forbidden" in open_socket(f"{url}/kv/?watch&initial").fp.read1(4096)
    for command in (["etcdctl", f"--endpoints={url}"], [REVGATE, f"--endpoint={url}"]):
        done = run(*command, "get", "payroll/anna")
        assert done.returncode and names_the_remedies(done.stderr), done.stderr
    assert member.log_text().count("refused a client without credentials") == 1
    assert [answer(url + path)[0] for path in [*PROBES, "/version"]] == [200] * 5
    metrics = fetch(f"{url}/metrics")
    assert b"etcd_server_has_leader 1" in metrics and b"payroll" not in metrics
    # An empty message of gRPC asks for the health of the whole server.
    (message := site.directory / "message").write_bytes(bytes(5))
    grpc = [
        "--http2-prior-knowledge",
        "-Hcontent-type: application/grpc",
        "--data-binary",
        f"@{message}",
        "-D-",
        "-o/dev/null",
    ]
    assert "grpc-status: 0" in run("curl", *grpc, f"{url}/grpc.health.v1.Health/Check").stdout
    assert run("etcdctl", f"--endpoints={member.url}", "get", "payroll/anna").stdout == "payroll/anna\n1000\n"
    assert run("curl", "--unix-socket", str(socket), "http://any.example/kv/payroll/anna").stdout == "1000"


def test_a_socket_of_another_machine_gets_nothing_after_authentication_is_disabled(site: Site) -> None:
    member = exposed(site.member(**WITH_PASSWORD)).run()
    as_root(member.url, "lease/grant", {"ID": 1, "TTL": 600})
    requests = {"kv/range": KEY, "kv/put": KEY, "watch": {"create_request": KEY}, "lease/keepalive": {"ID": 1}}
    sockets = {path: open_socket(f"{remote(member.url)}/v3/{path}") for path in requests}
    assert {socket.status for socket in sockets.values()} == {101}
    # The client that disables authentication still gets its response.
    as_root(remote(member.url), "auth/disable")
    for path, socket in sockets.items():
        assert b"--allow-anonymous" in exchange(socket, requests[path]), path
    assert answer(f"{member.url}/kv/payroll/anna")[0] == 404


def test_a_restarted_member_decides_by_the_current_state_of_its_cluster(site: Site) -> None:
    first, second, third = site.cluster()
    third.stop()
    assert names_the_remedies(refusal_of(exposed(third)))
    for path, body in [
        ("user/add", {"name": "root", "password": PASSWORD}),
        ("user/grant", {"user": "root", "role": "root"}),
        ("enable", {}),
    ]:
        until(lambda path=path, body=body: fetch(f"{first.url}/v3/auth/{path}", "POST", body), path)
    first.stop(), second.stop()
    # Without a quorum, its own files still describe an open store.
    third.start()
    read = f"{remote(third.url)}/kv/a?stale"
    assert until(lambda: answer(read), "a response", tolerate=OSError)[0] == 403
    first.start(), second.start()
    until(lambda: answer(read)[0] == 401, "the member asks for a login")
    third.assert_running()


def test_a_member_that_joins_an_open_store_stays_and_refuses_other_machines(site: Site) -> None:
    new = exposed(site.newcomer(site.cluster())).run()
    assert answer(f"{remote(new.url)}/kv/a", "PUT", "1")[0] == 403
    assert answer(f"{new.url}/kv/a", "PUT", "1")[0] == 201


def test_a_certificate_counts_as_credentials_and_hides_names_from_monitoring(site: Site) -> None:
    listener, monitoring = metrics_listener()
    member = site.member(*site.tls(), listener)
    member.listen_urls = f"https://0.0.0.0:{member.port}"
    curl = ["curl", "--fail", *(part for flag in site.identity() for part in flag.split("="))]
    url = f"https://{ELSEWHERE}:{member.port}"
    member.start().wait_ready(lambda: run(*curl, "-XPUT", "-d1", f"{url}/kv/payroll/anna").returncode == 0)
    until(lambda: "payroll" in run(*curl, f"{url}/metrics").stdout, "the metrics name the prefix")
    assert "payroll/anna" in run(*curl, f"{url}/debug/usage").stdout
    assert answer(f"{monitoring}/debug/usage")[0] == 403
    for path in ("/metrics", "/debug/pipeline", "/debug/cluster"):
        assert b"payroll" not in fetch(monitoring + path), path
    member.stop()
    member.command.append("--metrics-prefix-names")
    member.start().wait_ready(lambda: b"payroll" in fetch(f"{monitoring}/metrics"))


def test_the_metrics_port_of_an_open_store_names_keys_only_on_its_machine(site: Site) -> None:
    listener, monitoring = metrics_listener()
    fetch(f"{site.member(listener).run().url}/kv/payroll/anna", "PUT", "1")
    until(lambda: b"payroll" in fetch(f"{monitoring}/metrics"), "the metrics name the prefix")
    assert b"payroll/anna" in fetch(f"{monitoring}/debug/usage")
    assert answer(f"{remote(monitoring)}/debug/usage")[0] == 403
    assert b"payroll" not in fetch(f"{remote(monitoring)}/metrics")
    # Prometheus and the kubelet use the name or the address that they know.
    for path in [*PROBES, "/metrics", "/debug/cluster"]:
        assert answer(remote(monitoring) + path, Host="pod.cluster.local")[0] == 200, path


def test_a_foreign_host_name_or_page_gets_only_probes(site: Site) -> None:
    listener, monitoring = metrics_listener()
    member = site.member(listener).run()
    foreign = {421: {"Host": "site.example"}, 403: {"Origin": "https://site.example"}}
    for status, headers in foreign.items():
        for method, path, body in DATA:
            assert answer(member.url + path, method, body, **headers)[0] == status, path
        for url in (member.url, monitoring):
            assert [answer(url + path, **headers)[0] for path in ("/metrics", "/debug/usage")] == [status] * 2
            assert [answer(url + path, **headers)[0] for path in PROBES] == [200] * len(PROBES)
        assert open_socket(f"{member.url}/kv/?watch", headers).status == status
    log = member.log_text()
    assert (log.count("--host-whitelist"), log.count("--cors")) == (1, 1)
    assert run("etcdctl", f"--endpoints={member.url}", "get", "a").returncode == 0


@pytest.mark.parametrize(
    ("flags", "host"),
    [
        ((), f"localhost:{free_port()}"),
        (("--host-whitelist=kv.example",), "kv.example"),
        (("--cors=https://kv.example",), "kv.example"),
    ],
    ids=["forwarded port", "listed host", "listed origin"],
)
def test_the_console_works_behind_a_forwarded_port_and_a_proxy(site: Site, flags: tuple[str, ...], host: str) -> None:
    url, headers = site.member(*flags).run().url, {"Host": host, "Origin": f"http://{host}"}
    assert answer(f"{url}/console/", Host=host)[0] == 200
    assert answer(f"{url}/kv/a", "PUT", "1", **headers)[0] == 201
    assert open_socket(f"{url}/kv/?watch", headers).status == 101
    assert answer(f"{url}/kv/a", Host=HOST) == (200, "1")


def test_with_authentication_every_host_name_is_served(site: Site) -> None:
    assert answer(f"{site.member(**WITH_PASSWORD).run().url}/kv/a", Host="kv.example")[0] == 401


def test_a_page_on_localhost_gets_no_use_of_a_stored_password(site: Site) -> None:
    url = f"{site.member(**WITH_PASSWORD).run().url}/kv"
    headers = {"Authorization": f"Basic {b64(f'root:{PASSWORD}')}", "Origin": "http://localhost:5173"}
    body = {"do": [{"put": "a", "value": "1"}]}
    assert answer(url, "POST", body, **headers, **{"Content-Type": "text/plain"})[0] == 401
    # A browser sends this request only after a preflight, which allows no stored credentials.
    assert answer(url, "POST", body, **headers, **{"Content-Type": "application/json"})[0] == 200
