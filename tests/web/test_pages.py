"""The README and the tutorial as written, on free ports, examples/list.html, and pages that use mirror.mjs."""

import contextlib
import json
import os
import re
import signal
import subprocess
import threading
from functools import partial
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import pytest
from block import block
from console import examples, matches
from execute import with_free_ports
from kit.client import send
from kit.launcher import HOST, Member
from pages import FENCE, blocks, simple_commands
from servers import REVGATE, ROOT, basic, call, run, until

TUTORIAL_STEP = re.compile(
    rf'{FENCE.pattern}|Open <(.*?)>|Click "(.*?)"|The page shows (.*?)\.|prints `(.*?)`',
    FENCE.flags,
)


@pytest.fixture(scope="module")
def chromium():
    command = ["node", ROOT / "tests/web/browser.cjs"]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as node:
        yield node


@pytest.fixture
def page(chromium):
    def act(*step):
        print(json.dumps(step), file=chromium.stdin, flush=True)
        return json.loads(chromium.stdout.readline())

    yield act
    act("goto", "about:blank")


@pytest.fixture
def terminal(tmp_path):
    """Runs scripts in one shell, in which a failed command or an error status fails the test. Returns their output."""
    (tmp_path / "revgate").symlink_to(Path(REVGATE).resolve())
    (tmp_path / ".curlrc").write_text("fail\nno-progress-meter\n")
    env, done = {"PATH": f"{tmp_path}:{os.environ['PATH']}", "HOME": str(tmp_path)}, tmp_path / "done"
    options = {"cwd": tmp_path, "env": env, "text": True, "start_new_session": True}
    with subprocess.Popen(["bash", "-eu"], stdin=subprocess.PIPE, **options) as shell:

        def enter(script):
            print(f"exec >'{tmp_path}/output'\n{script}\n: >'{done}'", file=shell.stdin, flush=True)
            until(lambda: done.exists() or shell.poll() is not None, script)
            assert done.exists(), script
            done.unlink()
            return (tmp_path / "output").read_text()

        yield enter
        with contextlib.suppress(ProcessLookupError):
            os.killpg(shell.pid, signal.SIGKILL)


def test_the_readme_prints_what_it_shows(page, tmp_path):
    readme = ROOT / "README.md"
    serve, test = simple_commands(blocks(readme.read_text())[0][1])
    assert (serve, test) == (["cargo", "run", "--release"], ["cargo", "test"])
    with contextlib.closing(Member([REVGATE], tmp_path / "data", has_peers=False)) as member:
        member.start().wait_ready(member.is_ready)
        address = ("localhost:2379", f"localhost:{member.port}")
        commands = examples(readme.read_text().replace(*address))
        assert commands
        for command, expected in commands:
            # A watch runs until `--max-time` ends curl, which then exits with 28.
            script = f"{command}; test $? = 28" if "--max-time" in command else command
            assert matches(output := run("bash", "-c", script).stdout, expected), (command, output)
        page("goto", f"http://{address[1]}/")
        script = block(readme, "Watch", "js").replace(*address)
        page("evaluate", f"logged = []; console.log = (text) => logged.push(text); {script}; 0")
        expected = block(readme, "Watch", "text")
        count = len(expected.splitlines())
        until(lambda: page("evaluate", "logged.length") >= count, "the bookmark arrives")
        assert matches(output := "\n".join(page("evaluate", "logged")[:count]), expected), output


def test_the_page_of_the_tutorial_shows_what_the_tutorial_says(page, terminal):
    text = with_free_ports((ROOT / "docs/tutorial.md").read_text())
    # The port of the web server also occurs without a host.
    text = text.replace(" 8000 ", f" {re.search(rf'Open <http://{HOST}:([0-9]+)', text)[1]} ")
    file, output, views, outputs = re.search("Save this as `(.*?)`", text)[1], "", 0, 0
    for language, code, url, button, view, printed in TUTORIAL_STEP.findall(text):
        if code:
            output = terminal(f"cat >{file} <<'END'\n{code}END" if language == "html" else code)
        elif printed:
            assert output.splitlines()[-1] == printed
            outputs += 1
        elif url:
            until(lambda url=url: send(url).status == 200, "the web server has started")
            page("goto", url)
        elif button:
            page("click", f"text={button}")
        else:
            parts = re.findall('"(.*?)"', view)
            until(lambda parts=parts: all(map(page("innerText", "body").__contains__, parts)), view)
            views += 1
    assert (views, outputs) == (7, 3)


@pytest.fixture
def site(tmp_path):
    """Serves the temporary directory, and returns its origin."""
    with ThreadingHTTPServer((HOST, 0), partial(SimpleHTTPRequestHandler, directory=tmp_path)) as server:
        threading.Thread(target=server.serve_forever, args=[0.05], daemon=True).start()
        yield f"http://{HOST}:{server.server_port}"
        server.shutdown()


def test_the_shared_list_survives_the_kill_of_a_member(start, page, site, tmp_path):
    store = start(size=3)
    store.enable_auth("list/")
    html = (ROOT / "examples/list.html").read_text()
    assert len(html.splitlines()) <= 30
    urls = [member.url for member in store.members]
    (tmp_path / "list.html").write_text(re.sub(r"http://127.0.0.1:(\d)2379", lambda url: urls[int(url[1]) - 1], html))
    # Each frame is the page of one user.
    (tmp_path / "two.html").write_text('<iframe src="list.html"></iframe>' * 2)

    def submit(frame, form, **fields):
        script = f"""{{
            const form = frames[{frame}].document.forms.{form};
            for (const [name, value] of Object.entries({json.dumps(fields)})) form[name].value = value;
            form.requestSubmit();
        }}"""
        page("evaluate", script)

    def shows(frame, text):
        until(lambda: text in page("evaluate", f"frames[{frame}].document.body.innerText"), text)

    page("goto", f"{site}/two.html")
    for frame in (0, 1):
        shows(frame, "Log in")
    submit(0, "login", user="alice", password="wrong")
    shows(0, "authentication failed")
    submit(0, "login", user="alice", password="secret")
    submit(1, "login", user="root", password="secret")
    shows(0, "Online: alice, root")
    submit(0, "adding", item="milk")
    shows(1, "- milk")

    store.members[0].kill()
    submit(0, "adding", item="tea")
    shows(1, "- milk\n- tea")
    # Without renewals, the presence keys would expire before this one.
    call(f"{urls[1]}/kv/clock/a?ttl=13", "PUT", {}, headers=basic("root"))
    until(lambda: call(f"{urls[1]}/kv/clock/", headers=basic("root"))["count"] == 0, "a TTL has passed")
    shows(1, "Online: alice, root")
    page("evaluate", "document.querySelector('iframe').remove()")
    shows(0, "Online: root")


def open_mirror(page, site, directory):
    """Opens a page, which has another origin than the store, with the function `mirror`."""
    module = (ROOT / "examples/mirror.mjs").read_text()
    (directory / "page.html").write_text(f'<script type="module">{module}; window.mirror = mirror</script>')
    page("goto", f"{site}/page.html")


def test_one_page_mirrors_20_folders(start, page, site, tmp_path):
    store = start()
    store.enable_auth()
    proxy = store.proxy("nginx")
    open_mirror(page, site, tmp_path)
    script = """
        states = Array(20).fill(null);
        states.forEach(async (_, i) => {
          const options = { socket: true, login: () => ({ name: "alice", password: "secret" }) };
          for await (const { keys, stale } of mirror("URL", `app/${i}/`, options)) states[i] = !stale && [...keys];
        })"""
    page("evaluate", script.replace("URL", proxy.url))
    for value in ("listed", "watched"):
        expected = [[[f"app/{number}/key", value]] for number in range(20)]
        for [pair] in expected:
            store.put(*pair)
        until(lambda expected=expected: page("evaluate", "states") == expected, f"all folders are {value}")
    proxy.kill()
    until(lambda: not any(page("evaluate", "states")), "all folders are stale")


def test_a_mirror_over_a_socket_reports_a_refusal_and_ends_on_its_signal(start, page, site, tmp_path):
    store = start()
    store.enable_auth()
    open_mirror(page, site, tmp_path)
    script = """(async ([url, folder, password]) => {
        const [stop, login] = [new AbortController(), password && (() => ({ name: "alice", password }))];
        let last;
        for await (last of mirror(url, folder, { login, signal: stop.signal })) {
          if (!last.stale?.includes("silent")) setTimeout(() => stop.abort());
        }
        return last.stale ?? "current";
    })"""
    for folder, password, expected in [
        ("app/", None, "status 401"),
        ("app/", "wrong", "authentication failed"),
        ("other/", "secret", "status 403"),
        ("app/", "secret", "current"),
    ]:
        arguments = json.dumps([store.url.replace("http", "ws"), folder, password])
        assert expected in page("evaluate", f"{script}({arguments})")
