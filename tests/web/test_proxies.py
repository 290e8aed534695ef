"""Requests, our own clients and generated ones, below the path of a proxy."""

import os
import shutil
import sys
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from types import SimpleNamespace
from urllib.parse import unquote

import pytest
from block import block
from kit.client import fetch, send
from kit.launcher import HOST, reserve_port
from servers import ROOT, call, cli, exchange, lines, open_socket, run, start_proxy

each_proxy = pytest.mark.parametrize("name", ["nginx", "haproxy"])

# Paths that a proxy could merge, decode, resolve or cut. Each names another key.
PATHS = (
    *("a/b", "/a/b", "a//b", "a%2F%2F%2Fb", "a%252Fb", "a/./b", "a/c/../b", "a/%2E%2E/b", "../../b"),
    *("a%3Fb", "a%23b", "a%20b", "a+b", "a%0Ab", "a;b", "%C3%A4", "store/a/b", "$1"),
)


@each_proxy
def test_a_path_names_the_same_key_as_without_the_proxy(start, name):
    store = start()
    url = store.proxy(name).url

    def stored():
        return {entry["key"]: entry["value"] for entry in call(f"{store.url}/kv?prefix=")["keys"]}

    for path in PATHS:
        fetch(f"{url}/kv/{path}", "PUT", path)
    expected = {unquote(path): path for path in PATHS}
    assert stored() == expected
    for path in PATHS:
        assert fetch(f"{url}/kv/{path}").decode() == path
        fetch(f"{url}/kv/{path}", "DELETE")
        del expected[unquote(path)]
        assert stored() == expected


@each_proxy
def test_a_delete_removes_only_the_folder_that_it_names(start, name):
    store = start()
    url = store.proxy(name).url
    store.put("users/ann/mail")
    for folder in ("users//", "/users/", "users%2F/", "users/./", "users/bob/../", "users/bob/%2e%2e/"):
        assert call(f"{url}/kv/{folder}?recursive", "DELETE")["deleted"] == 0, folder
    for outside in ("/kv/users/", "/kv/users/../../store/", "//store/kv/users/", "/storekv/users/"):
        assert send(f"{url.removesuffix('/store')}{outside}?recursive", "DELETE").status == 404, outside
    assert call(f"{url}/kv/users/?recursive", "DELETE")["deleted"] == 1


def test_nginx_accepts_a_base_url_that_ends_in_a_slash(start):
    assert "header" in call(f"{start().proxy('nginx').url}//v3/kv/range", "POST", {"key": "YQ=="})


class DyingMember(BaseHTTPRequestHandler):
    """Answers reads. It receives each write, and closes the connection without a response."""

    def do_GET(self):
        self.send_response(200)
        self.end_headers()
        self.wfile.write(b'{"is": "up"}')

    def do_PUT(self):
        self.server.writes.append((self.command, self.rfile.read(int(self.headers.get("Content-Length", 0)))))

    do_DELETE = do_POST = do_PUT


@each_proxy
@pytest.mark.parametrize(("method", "body"), [("PUT", b"blue"), ("DELETE", b""), ("POST", b"{}")])
def test_a_write_whose_response_is_lost_is_not_repeated(stack, tmp_path, name, method, body):
    member = stack.enter_context(ThreadingHTTPServer((HOST, 0), DyingMember))
    member.writes = []
    threading.Thread(target=member.serve_forever, args=(0.01,), daemon=True).start()
    stack.callback(member.shutdown)
    url = start_proxy(stack, tmp_path, [SimpleNamespace(port=member.server_port)], name).url
    assert send(f"{url}/kv/color", method, body or None).status == 502
    assert member.writes == [(method, body)]


@each_proxy
def test_reads_and_sockets_pass_a_member_that_is_down(start, name):
    store = start()
    store.put("color", "blue")
    down = SimpleNamespace(port=store.stack.enter_context(reserve_port()).getsockname()[1])
    url = start_proxy(store.stack, store.directory, [down, *store.members, down], name).url
    for _ in range(3):
        assert fetch(f"{url}/kv/color") == b"blue"
        with open_socket(f"{url}/v3/watch") as socket:
            assert b'"created":true' in exchange(socket, {"create_request": {"key": "YQ=="}})


@each_proxy
def test_a_large_value_passes(start, name):
    url, value = start().proxy(name).url, b"v" * 1_400_000
    fetch(f"{url}/kv/large", "PUT", value, {"Expect": "100-continue"})
    assert fetch(f"{url}/kv/large") == value


@each_proxy
def test_the_command_line_streams_and_the_console_work_below_a_path(start, name):
    store = start()
    url = store.proxy(name).url
    assert f"{url}/kv/" in send(f"{url}/").read().decode()
    assert b"<script" in fetch(f"{url}/console/") and fetch(f"{url}/console/main.js")
    watch = lines(send(f"{url}/v3/watch", "POST", {"create_request": {"key": "YQ=="}}))
    assert next(watch)["result"]["created"]
    for prefix in ("/app/", "a//b/", "a/../c/", "a+%2F?/"):
        cli(url, f"put {prefix}key blue")
        assert "key" in cli(url, f"du {prefix}").stdout
        cli(url, f"quota set {prefix} --keys 9")
        assert [quota["prefix"] for quota in call(f"{store.url}/quota")["quotas"]] == [prefix]
        cli(url, f"quota rm {prefix}")
    assert call(f"{url}/lock?name=/job", "PUT", "me")["key"] == "/job/0"
    store.enable_auth()
    run(
        "node", ROOT / "tests/web/page.cjs", url, store.token("root"), block(ROOT / "docs/watches.md", "Browsers", "js")
    )


@pytest.fixture
def project(start, tmp_path, monkeypatch):
    url = start().proxy("nginx").url
    shutil.copytree(ROOT / "tests/web/generated", tmp_path, dirs_exist_ok=True)
    (tmp_path / "api.json").write_bytes(send(f"{url}/openapi.json").read())
    monkeypatch.chdir(tmp_path)
    return url


def test_a_generated_python_client_works(project):
    run(
        "openapi-python-client", "generate", "--path=api.json", "--meta=none", "--output-path=made", "--fail-on-warning"
    )
    run("mypy", "--strict", "--follow-imports=silent", "use.py")
    run(sys.executable, "use.py", project)


def test_a_generated_typescript_client_works(project):
    os.symlink(os.environ["NODE_PATH"], "node_modules")
    run("openapi-typescript", "api.json", "--output", "made.d.mts")
    run("tsc", "--strict", "--target", "es2022", "--module", "nodenext", "use.mts")
    run("node", "use.mjs", project)
