"""Runs a member of the released program, and calls its JSON API."""

import base64
import contextlib
import http.client
import json
import random
import subprocess
import time

WAIT_SECONDS_MAX = 60
# Both are below the range from which Linux assigns ports.
CLIENT_PORT, PEER_PORT = 23890, 23891


def b64(data):
    return base64.b64encode(data.encode() if isinstance(data, str) else data).decode()


def loopback_address():
    """Returns a random loopback address, on which the fixed ports are free."""
    return f"127.{random.randrange(1, 255)}.{random.randrange(256)}.{random.randrange(1, 255)}"


def wait_until(what, look):
    deadline = time.monotonic() + WAIT_SECONDS_MAX
    while not look():
        if time.monotonic() > deadline:
            raise TimeoutError(what)
        time.sleep(0.02)


def in_directory(directory, arguments):
    """Replaces `{dir}`, which stands for the directory of an archive."""
    return [argument.replace("{dir}", str(directory)) for argument in arguments]


def run(program, directory, *arguments):
    """Runs a command that must succeed, and returns its output."""
    return subprocess.check_output([program, *in_directory(directory, arguments)], cwd=directory, env={}, text=True)


class Member:
    """A server process. Leaving the `with` block kills it."""

    SUBCOMMAND = ("serve",)

    def __init__(self, program, data_dir, flags):
        self.host, self.token = loopback_address(), None
        self.url = f"http://{self.host}:{CLIENT_PORT}"
        command = [program, *self.SUBCOMMAND, f"--data-dir={data_dir}", f"--listen-client-urls={self.url}"]
        command += ["--log-level=error", *in_directory(data_dir.parent, flags)]
        self.process = subprocess.Popen(command, env={}, cwd=data_dir.parent, stdout=subprocess.DEVNULL)

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.kill()

    def kill(self):
        self.process.kill()
        self.process.wait()

    def stop(self):
        self.process.terminate()
        assert self.process.wait(WAIT_SECONDS_MAX) == 0

    def wait_until_ready(self):
        def is_ready():
            assert self.process.poll() is None, "the member has ended"
            with contextlib.suppress(OSError), self.open("GET", "/readyz/linearizable_read") as response:
                return response.status == 200

        wait_until("a ready member", is_ready)

    @contextlib.contextmanager
    def open(self, method, path, body=""):
        with contextlib.closing(http.client.HTTPConnection(self.host, CLIENT_PORT, timeout=WAIT_SECONDS_MAX)) as client:
            client.request(method, path, body, {"Authorization": self.token} if self.token else {})
            yield client.getresponse()

    def send(self, method, path, request=None):
        with self.open(method, path, "" if request is None else json.dumps(request)) as response:
            return response.status, json.loads(response.read() or "{}")

    def post(self, path, request):
        return self.send("POST", path, request)

    def call(self, path, **request):
        status, response = self.post(f"/v3/{path}", request)
        assert status == 200, (path, request, response)
        return response

    def put(self, key, value, **options):
        return int(self.call("kv/put", key=b64(key), value=b64(value), **options)["header"]["revision"])

    def log_in(self, user):
        self.token = None
        self.token = self.call("auth/authenticate", name=user, password=f"password of {user}")["token"]
