"""Our own clients and generated ones, below the path of a proxy."""

import os
import shutil
import sys

import pytest
from block import block
from kit.client import send
from servers import ROOT, call, cli, lines, run


@pytest.mark.parametrize("name", ["nginx", "haproxy"])
def test_the_command_line_streams_and_the_console_work_below_a_path(start, name):
    store = start()
    url = store.proxy(name).url
    assert f"{url}/kv/" in send(f"{url}/").read().decode()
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
