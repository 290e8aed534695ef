"""Installs the clients of `clients/` outside the checkout, and runs each behind a bridge.

A bridge reads requests as lines of JSON, executes them concurrently, and answers each with a line.
"""

import asyncio
import contextlib
import itertools
import json
import os
import shutil
import socket
import sys
from asyncio.subprocess import PIPE
from pathlib import Path

import websockets
from cluster import run
from kit.launcher import HOST, WAIT_SECONDS_MAX, Process

HERE = Path(__file__).parent
CLIENTS = Path(os.environ.get("APPLICATIONS_CLIENTS", HERE.parents[1] / "clients"))
LINE_BYTES_MAX = 1 << 24
CHROMIUM_FLAGS = (
    "--headless",
    "--no-sandbox",
    "--disable-gpu",
    "--disable-dev-shm-usage",
    "--disable-extensions",
    "--disable-background-networking",
    "--no-proxy-server",
    f"--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE {HOST}",
)


def install(directory: Path, page_socket: socket.socket) -> dict[str, Bridge]:
    """Returns the bridge of each runtime."""
    # The builds leave files beside their sources.
    sources = shutil.copytree(CLIENTS, directory / "sources")
    project = shutil.copytree(HERE / "bridges", directory / "project")
    python = directory / "environment/bin/python"
    run(sys.executable, "-m", "venv", "--without-pip", directory / "environment")
    pip = sys.executable, "-m", "pip", "--disable-pip-version-check"
    run(*pip, "wheel", "--no-deps", "--no-build-isolation", "--wheel-dir", directory, sources / "python")
    offline = "--no-index", "--find-links", os.environ["WHEELS"]
    run(*pip, "--python", python, "install", *offline, *directory.glob("*.whl"))
    npm = "npm", "--offline", "--no-audit", "--no-update-notifier", f"--cache={directory / 'npm'}"
    run(*npm, "pack", "--pack-destination", directory, sources / "javascript")
    run(*npm, "install", "--prefix", project, *directory.glob("*.tgz"))
    shutil.rmtree(sources)
    return {
        "python": Program(python, "-Es", project / "python.py"),
        "asyncio": Program(python, "-Es", project / "python_asyncio.py"),
        "node": Program("node", project / "node.mjs"),
        "chromium": Page(project, page_socket),
    }


class Bridge:
    def __init__(self) -> None:
        self.serials, self.pending = itertools.count(), {}

    async def send(self, target: str | None, call: str, *args: object, **options: object) -> dict:
        """Calls a method of the object `target`. If the call creates an object, its result is the name of that."""
        serial = next(self.serials)
        request = {"id": serial, "target": target, "call": call, "args": args, "options": options}
        request["keep"] = f"{call} {serial}" if call in ("connect", "mirror", "hold", "lock") else None
        request["forget"] = call in ("release", "close")
        reply = self.pending[serial] = asyncio.get_running_loop().create_future()
        await self.write(json.dumps(request))
        return await reply

    async def read(self, lines) -> None:
        async for line in lines:
            reply = json.loads(line)
            if not (waiter := self.pending.pop(reply.pop("id"))).cancelled():
                waiter.set_result(reply)


class Program(Bridge):
    def __init__(self, *command: object) -> None:
        super().__init__()
        self.command = command

    @contextlib.asynccontextmanager
    async def running(self):
        """Requires that the program ends by itself after its last request."""
        process = await asyncio.create_subprocess_exec(*self.command, stdin=PIPE, stdout=PIPE, limit=LINE_BYTES_MAX)
        self.input = process.stdin

        async def serve() -> None:
            await self.read(process.stdout)
            assert await process.wait() == 0, f"{self.command[-1]} has crashed"

        try:
            async with asyncio.TaskGroup() as tasks:
                serving = tasks.create_task(serve())
                yield
                self.input.close()
                await asyncio.wait([serving], timeout=WAIT_SECONDS_MAX)
                assert serving.done(), f"the client keeps {self.command[-1]} from ending"
        finally:
            with contextlib.suppress(ProcessLookupError):
                process.kill()
            await process.wait()

    async def write(self, line: str) -> None:
        self.input.write(f"{line}\n".encode())


class Page(Bridge):
    """A page whose origin is not that of a member. It needs no debugger, which would report each request."""

    def __init__(self, project: Path, listener: socket.socket) -> None:
        super().__init__()
        self.project, self.listener = project, listener

    def serve_file(self, connection, request):
        if request.path == "/":
            return None
        file = self.project / request.path.lstrip("/")
        response = connection.respond(200, file.read_text()) if file.is_file() else connection.respond(404, "")
        del response.headers["Content-Type"]
        response.headers["Content-Type"] = "text/html" if file.suffix == ".html" else "text/javascript"
        return response

    @contextlib.asynccontextmanager
    async def running(self):
        opened = asyncio.get_running_loop().create_future()

        async def accept(connection) -> None:
            opened.set_result(connection)
            await connection.wait_closed()

        url = f"{origin_of(self.listener)}/page.html"
        command = ["chromium", *CHROMIUM_FLAGS, f"--user-data-dir={self.project / 'profile'}", url]
        browser = Process(command, self.project / "chromium.log")
        options = {"process_request": self.serve_file, "ping_interval": None, "open_timeout": None, "max_size": None}
        async with websockets.serve(accept, sock=self.listener, **options), asyncio.TaskGroup() as tasks:
            try:
                browser.start()
                await asyncio.wait([opened], timeout=WAIT_SECONDS_MAX)
                assert opened.done(), browser.failure("has not loaded the page")
                self.connection = opened.result()
                reader = tasks.create_task(self.read(self.connection))
                yield
                reader.cancel()
            finally:
                await asyncio.to_thread(browser.stop)

    async def write(self, line: str) -> None:
        await self.connection.send(line)


def origin_of(listener: socket.socket) -> str:
    return f"http://{HOST}:{listener.getsockname()[1]}"
