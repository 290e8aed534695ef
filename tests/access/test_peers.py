"""Servers that ask to join, and copies of an etcd that requires certificates."""

import json
import os
import shlex
import shutil

import pytest
from kit.client import b64, fetch, until
from kit.launcher import HOST, Member, form_cluster, free_port, start_all
from support import PASSWORD, REVGATE, WITH_PASSWORD, Site, answer, as_root, refusal_of, run

SECRET = "a value that no stranger may copy"


def listed(member: Member) -> list[dict]:
    return json.loads(as_root(member.url, "cluster/member/list"))["members"]


def has_secret(member: Member) -> bool:
    return b64(SECRET).encode() in as_root(member.url, "kv/range", {"key": b64("a"), "serializable": True})


def with_tls(member: Member) -> Member:
    member.peer_url = member._listen_peer_url = member.peer_url.replace("http:", "https:")
    return member


@pytest.mark.parametrize("flag", ["--peer-auto-tls=false", "--peer-auto-tls", "--allow-anonymous"])
def test_a_peer_port_beyond_loopback_needs_a_ca_or_the_setting(site: Site, flag: str) -> None:
    member = site.member(flag)
    member._listen_peer_url = f"{'https' if flag == '--peer-auto-tls' else 'http'}://0.0.0.0:{member.peer_port}"
    log = refusal_of(member)
    assert "--peer-trusted-ca-file" in log and "REVGATE_ALLOW_ANONYMOUS_PEERS=true" in log
    assert not member.data_dir.exists()
    member.env["REVGATE_ALLOW_ANONYMOUS_PEERS"] = "true"
    member.run()


def test_with_authentication_an_unverified_server_needs_member_add(site: Site) -> None:
    members = site.cluster("--allow-anonymous-peers", **WITH_PASSWORD)
    as_root(members[0].url, "kv/put", {"key": b64("a"), "value": b64(SECRET)})
    new = site.newcomer(members).start()
    advice = until(lambda: new.log_text().partition("`revgate member add ")[2].partition("`")[0], "the refusal")
    assert len(listed(members[0])) == 3
    login = [f"--endpoint={members[0].url}", f"--user=root:{PASSWORD}"]
    assert run(REVGATE, "member", "add", *shlex.split(advice), *login).returncode == 0
    assert has_secret(new.wait_ready(new.is_ready))


def test_a_member_that_lost_its_disk_returns_only_under_its_own_urls(site: Site) -> None:
    first, _, lost = site.cluster(**WITH_PASSWORD)
    as_root(first.url, "kv/put", {"key": b64("a"), "value": b64(SECRET)})
    lost.stop()
    shutil.rmtree(lost.data_dir)
    own, other = (lost.peer_url, lost.cluster), f"http://{HOST}:{free_port()}"
    lost.peer_url, lost.cluster = f"{lost.peer_url},{other}", f"{lost.cluster},{lost.name}={other}"
    lost.command.append("--initial-cluster-state=existing")
    lost.start()
    until(lambda: "revgate member add" in lost.log_text(), "the refusal")
    lost.kill()
    shutil.rmtree(lost.data_dir)
    lost.command.pop()
    lost.peer_url, lost.cluster = own
    assert has_secret(lost.run())


def test_a_server_with_a_certificate_joins_by_itself(site: Site) -> None:
    tls = site.tls("peer-")
    members = [with_tls(site.member(*tls, name=f"m{number}", **WITH_PASSWORD)) for number in range(2)]
    form_cluster(members)
    start_all(members)
    new = with_tls(site.member("--name=new", *tls, name="new"))
    new.cluster = f"{members[0].cluster},new={new.peer_url}"
    assert len(listed(new.run())) == 3


@pytest.fixture
def closed_etcd(site: Site) -> Member:
    """An etcd that requires certificates at `url`. The test itself uses its second port."""
    etcd = site.member(*site.tls(), "--client-cert-auth", name="source", program=os.environ["ETCD"])
    closed = f"https://{HOST}:{free_port()}"
    etcd.listen_urls += f",{closed}"
    fetch(f"{etcd.run().url}/v3/kv/put", "POST", {"key": b64("a"), "value": b64(SECRET)})
    etcd.url = closed
    return etcd


def test_a_copy_of_a_closed_etcd_serves_no_anonymous_client_unless_that_is_allowed(
    site: Site, closed_etcd: Member
) -> None:
    copy = site.member(f"--follow={closed_etcd.url}", *site.identity("follow-")).start()
    # A first copy can take longer than the start waits.
    until(lambda: copy.exit_code() or answer(f"{copy.url}/kv/a")[0] == 403, "a refusal", tolerate=OSError)
    until(lambda: copy.exit_code() or copy.is_ready(), "the copy is complete", tolerate=OSError)
    copy.stop()
    log = refusal_of(copy)
    assert "--trusted-ca-file" in log and "--allow-anonymous" in log
    copy.env["REVGATE_ALLOW_ANONYMOUS"] = "true"
    assert fetch(f"{copy.run().url}/kv/a").decode() == SECRET


def test_a_copy_that_requires_certificates_needs_no_setting(site: Site, closed_etcd: Member) -> None:
    copy = site.member(f"--follow={closed_etcd.url}", *site.identity("follow-"), *site.tls())
    copy.url = copy.listen_urls = copy.url.replace("http:", "https:")
    get = [REVGATE, "get", "a", f"--endpoint={copy.url}", *site.identity()]
    copy.start().wait_ready(lambda: run(*get).stdout.strip() == SECRET)


def test_a_copy_that_cannot_reach_etcd_starts_and_says_why(site: Site) -> None:
    copy = site.member(f"--follow=https://{HOST}:{free_port()}", *site.identity("follow-")).start()
    status, _ = until(lambda: answer(f"{copy.url}/kv/a", "PUT", "1"), "a response", tolerate=OSError)
    assert status == 503 and "--follow-cert" in copy.log_text()
    until(lambda: json.loads(fetch(f"{copy.url}/migration"))["problem"], "the report has the reason")
