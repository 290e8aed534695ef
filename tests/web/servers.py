"""A cluster whose members can be cut off, the proxies of the manual, and requests to them."""

import contextlib
import http.client
import json
import os
import subprocess
from functools import partial
from pathlib import Path

from block import block
from kit import client
from kit.client import b64, fetch_json, send
from kit.launcher import HOST, Member, Process, form_cluster, reserve_port
from kit.relay import Relay

ROOT = Path(__file__).resolve().parents[2]
REVGATE = os.environ["REVGATE"]
EVENTS = {"Accept": "text/event-stream"}

call = fetch_json
until = partial(client.until, interval=0.05, tolerate=(OSError, http.client.HTTPException))


def basic(user):
    return {"Authorization": "Basic " + b64(f"{user}:secret")}


def lines(response):
    """Yields the messages of a watch in either format."""
    return (json.loads(line.removeprefix(b"data: ")) for line in response if b"{" in line)


def open_socket(url, headers=None):
    upgrade = {"Connection": "upgrade", "Upgrade": "websocket", "Sec-WebSocket-Version": "13"}
    return send(url, headers={**upgrade, "Sec-WebSocket-Key": "A" * 22 + "==", **(headers or {})})


def exchange(socket, request):
    """Sends a short WebSocket message with a mask of zeros, and returns the next bytes."""
    text = json.dumps(request).encode()
    os.write(socket.fileno(), bytes([0x81, 0x80 + len(text), 0, 0, 0, 0]) + text)
    return socket.fp.read1(4096)


def run(*command, **options):
    done = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=600, **options)
    assert done.returncode == 0, done.stdout + done.stderr
    return done


def cli(url, line):
    return run(REVGATE, *line.split(" "), "--endpoint", url)


class PeerPort(Relay):
    """Passes each connection to the link of the member that has opened it."""

    def __init__(self, target, members):
        self.links = {member: Relay(target.peer_port) for member in members}
        super().__init__(target.peer_port)

    def _serve(self, client):
        with contextlib.suppress(OSError), client:
            ends = " ".join(f"0100007F:{end[1]:04X}" for end in (client.getpeername(), client.getsockname()))
            rows = Path("/proc/net/tcp").read_text().splitlines()
            names = {f"socket:[{row.split()[9]}]" for row in rows if ends in row}
            for member, link in self.links.items():
                files = Path(f"/proc/{child.pid}/fd").iterdir() if (child := member.child) else []
                if any(file.resolve().name in names for file in files):
                    link._serve(client)


class Cluster:
    def __init__(self, stack, directory, size, flags):
        self.stack, self.directory = stack, directory
        command = [REVGATE, "serve", "--bcrypt-cost=4", *flags]
        self.members = [Member(command, directory / f"m{number}") for number in range(size)]
        self.ports = {member: PeerPort(member, self.members) for member in self.members}
        for member, port in self.ports.items():
            member.peer_url = port.url
            for part in (port, *port.links.values(), member):
                stack.callback(part.close)
        form_cluster(self.members)
        self.url = self.members[0].url
        self.start()

    def start(self):
        """Starts the stopped members, and waits for all."""
        for member in self.members:
            if not member.child:
                member.start()
        for member in self.members:
            member.wait_ready(member.is_ready)

    @contextlib.contextmanager
    def cut_off(self, member):
        links = [*self.ports[member].links.values(), *(port.links[member] for port in self.ports.values())]
        for link in links:
            link.cut()
        yield
        for link in links:
            link.mend()

    def put(self, key, value="1"):
        return call(f"{self.url}/kv?key={key}", "PUT", value, basic("root"))["revision"]

    def admin(self, path, **fields):
        return call(f"{self.url}/v3/{path}", "POST", fields, {"Authorization": self.token("root")})

    def token(self, name):
        return call(f"{self.url}/v3/auth/authenticate", "POST", {"name": name, "password": "secret"})["token"]

    def enable_auth(self, folder="app/"):
        """Creates root, and alice, who may use one folder."""
        for name in ("root", "alice"):
            call(f"{self.url}/v3/auth/user/add", "POST", {"name": name, "password": "secret"})
            call(f"{self.url}/v3/auth/role/add", "POST", {"name": name})
            call(f"{self.url}/v3/auth/user/grant", "POST", {"user": name, "role": name})
        cli(self.url, f"role grant alice readwrite {folder}")
        call(f"{self.url}/v3/auth/enable", "POST", {})

    def proxy(self, name):
        return start_proxy(self.stack, self.directory, self.members, name)


def start_proxy(stack, directory, members, name):
    """Starts nginx or haproxy with the settings of the manual, and Debian's timeouts."""
    address = f"{HOST}:{stack.enter_context(reserve_port()).getsockname()[1]}"
    text, file = block(ROOT / "docs/server.md", name, name).replace("*:8080", address), directory / name
    for number, member in enumerate((members * 3)[:3], 1):
        text = text.replace(f"10.0.0.{number}:2379", f"{HOST}:{member.port}")
    if name == "nginx":
        kinds = ("client_body", "proxy", "fastcgi", "uwsgi", "scgi")
        text += "access_log off;" + "".join(f"{kind}_temp_path {file}.{kind};" for kind in kinds)
        file.write_text(f"daemon off; master_process off; pid {file}.pid; events {{}} http {{ {text} }}")
    else:
        file.write_text(f"defaults\n timeout connect 5s\n timeout client 50s\n timeout server 50s\n{text}")
    proxy = Process([name, *(["-e", "stderr", "-c"] if name == "nginx" else ["-f"]), str(file)], f"{file}.log")
    proxy.url = f"http://{address}/store"
    stack.callback(proxy.close)
    return proxy.start().wait_ready(lambda: call(f"{proxy.url}/version"))
