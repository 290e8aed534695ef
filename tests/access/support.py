"""Members in a network that has only a loopback interface. A client of its second address counts as another machine."""

import contextlib
import os
import subprocess
from pathlib import Path

from kit.certificates import Authority
from kit.client import fetch, fetch_json, send, until
from kit.launcher import HOST, Member, form_cluster, free_port, start_all

REVGATE = os.path.abspath(os.environ["REVGATE"])
ELSEWHERE = "192.0.2.1"
PASSWORD = "open sesame"
WITH_PASSWORD = {"REVGATE_ROOT_PASSWORD": PASSWORD}
REMEDIES = ("REVGATE_ROOT_PASSWORD", "--root-password-file", "REVGATE_ALLOW_ANONYMOUS=true", "--allow-anonymous")


class Site:
    """The members and certificates of one test."""

    def __init__(self, stack: contextlib.ExitStack, directory: Path) -> None:
        self.stack, self.directory, self.authority = stack, directory, Authority(directory)
        (directory / "etcd").symlink_to(REVGATE)

    def member(self, *flags: str, name: str = "m", program: str = REVGATE, **variables: str) -> Member:
        """Returns a member on loopback that has not started yet."""
        env = {"PATH": os.environ["PATH"], "REVGATE_BCRYPT_COST": "4", **variables}
        member = Member([program, "--unsafe-no-fsync", *flags], self.directory / name, env=env)
        self.stack.callback(member.close)
        return member

    def cluster(self, *flags: str, **variables: str) -> list[Member]:
        members = [self.member(*flags, name=f"m{number}", **variables) for number in range(3)]
        form_cluster(members)
        start_all(members)
        return members

    def newcomer(self, members: list[Member], *flags: str) -> Member:
        member = self.member("--name=new", *flags, name="new")
        member.cluster = f"{members[0].cluster},new={member.peer_url}"
        return member

    def tls(self, prefix: str = "") -> list[str]:
        """Returns the flags that require certificates of clients, or with the prefix `peer-` of peers."""
        cert, key = self.authority.issue(f"{prefix}server", f"{HOST},IP:{ELSEWHERE}")
        files = {"cert": cert, "key": key, "trusted-ca": self.authority.file}
        return [f"--{prefix}{kind}-file={file}" for kind, file in files.items()]

    def identity(self, prefix: str = "") -> list[str]:
        cert, key = self.authority.issue("client")
        return [f"--{prefix}cacert={self.authority.file}", f"--{prefix}cert={cert}", f"--{prefix}key={key}"]


def exposed(member: Member, host: str = "0.0.0.0") -> Member:
    member.listen_urls = f"http://{host}:{member.port}"
    return member


def remote(url: str) -> str:
    return url.replace(HOST, ELSEWHERE)


def metrics_listener() -> tuple[str, str]:
    """Returns a flag for all addresses, and the URL on loopback."""
    port = free_port()
    return f"--listen-metrics-urls=http://0.0.0.0:{port}", f"http://{HOST}:{port}"


def refusal_of(member: Member) -> str:
    """Starts a member that must refuse to, and returns its log."""
    assert until(member.start().exit_code, "the member ends", tolerate=()) in (1, 2)
    member.close()
    return member.log_text()


def answer(url: str, method: str = "GET", body: dict | str | None = None, **headers: str) -> tuple[int, str]:
    with send(url, method, body, headers) as response:
        return response.status, response.read().decode()


def as_root(url: str, path: str, body: dict | None = None) -> bytes:
    token = fetch_json(f"{url}/v3/auth/authenticate", "POST", {"name": "root", "password": PASSWORD})["token"]
    return fetch(f"{url}/v3/{path}", "POST", body or {}, {"Authorization": token})


def run(*command: str) -> subprocess.CompletedProcess[str]:
    env = {"PATH": os.environ["PATH"]}
    return subprocess.run(command, env=env, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=120)
