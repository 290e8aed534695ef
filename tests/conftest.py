"""Finds the program and the tools for all Python tests, and reports how to repeat a failure."""

import contextlib
import os
import re
import resource
import sys
from pathlib import Path

import pytest

TESTS = Path(__file__).resolve().parent
ROOT = TESTS.parent
CACHE_HOME = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache")
TOOLS = Path(os.environ.get("REVGATE_CI_CACHE") or CACHE_HOME / "revgate-ci") / "tools"
# Patterns for the directories in TOOLS that contain programs.
TOOL_DIRECTORIES = ("bin", "proxies/usr/sbin", "web/node_modules/.bin", "conda/minio-*/bin", "conda/*-helm-*/bin")
# `tests/web` has the clusters and proxies that other folders use too.
MODULE_DIRECTORIES = (TESTS, TESTS / "docs", TESTS / "web")
CLIENT = ROOT / "clients/python"
OPEN_FILES = 16_384


def find_program():
    """Selects the latest build, unless REVGATE names a program."""
    release, debug = (ROOT / "target" / profile / "revgate" for profile in ("release", "debug"))
    latest = max(filter(Path.exists, (release, debug)), key=os.path.getmtime, default=release)
    os.environ.setdefault("REVGATE", str(latest))


def find_tools():
    """Adds the tools that `.ci/run` has installed. The variables that a suite sets have priority."""
    directories = [path for pattern in TOOL_DIRECTORIES for path in TOOLS.glob(pattern)]
    extend_variable("PATH", [*directories, Path(sys.executable).parent])
    [etcd] = re.findall(r"etcd/server/v3 v([\d.]+)", (TESTS / "etcd/go.mod").read_text())
    [release] = re.findall(r"export LAST_RELEASE=(\w+)", (ROOT / ".ci/lib.sh").read_text())
    for variable, path in {
        "ETCD": f"bin/etcd-{etcd}",
        "ETCDUTL": "bin/etcdutl",
        "RELEASE": f"bin/revgate-{release}",
        "NODE_PATH": "web/node_modules",
        "WHEELS": "wheels",
    }.items():
        os.environ.setdefault(variable, str(TOOLS / path))


def extend_variable(name, directories):
    os.environ[name] = os.pathsep.join(filter(None, [os.environ.get(name), *map(str, directories)]))


# The `conftest.py` of a folder needs these settings, and pytest imports it before it calls `pytest_configure`.
find_program()
find_tools()
sys.path.extend(map(str, [*MODULE_DIRECTORIES, CLIENT]))
extend_variable("PYTHONPATH", MODULE_DIRECTORIES)


def pytest_addoption(parser):
    parser.addoption("--repeat", help="line to print for a failed test, with {} for its name")


def pytest_configure(config):
    # The workers of xdist inherit what the main process prepares.
    if hasattr(config, "workerinput"):
        return
    paths = [(config.invocation_params.dir / argument.partition("::")[0]).resolve() for argument in config.args]
    folders = {path.parent if path.is_file() else path for path in paths}
    if len(folders) > 1 or TESTS in folders:
        raise pytest.UsageError("the folders have modules of the same name; select one folder, such as tests/space")
    prepare(folders.pop())


def prepare(folder):
    """Provides what only the tests of one folder need."""
    if folder in (TESTS / "web", TESTS / "clients/python"):
        extend_variable("PYTHONPATH", [CLIENT])
    if folder == TESTS / "web":
        extend_variable("LD_LIBRARY_PATH", TOOLS.glob("proxies/usr/lib/*-linux-gnu"))
    if folder == TESTS / "memory":
        _, hard_limit = resource.getrlimit(resource.RLIMIT_NOFILE)
        resource.setrlimit(resource.RLIMIT_NOFILE, (min(OPEN_FILES, hard_limit), hard_limit))
    if folder == TESTS / "space":
        from kit.namespace import enter_mount_namespace

        try:
            enter_mount_namespace()
        except OSError as error:
            # The other tests of this folder can still run.
            print(f"cannot enter a mount namespace ({error}), so test_volumes.py needs root", file=sys.stderr)


def pytest_report_header():
    program = Path(os.environ["REVGATE"])
    return f"program: {program}" + ("" if program.exists() else " (missing; run `cargo build --release`)")


def pytest_terminal_summary(terminalreporter, config):
    """Prints the tracebacks after the logs of the servers, because `.ci/run` shows only the end of the output."""
    if not config.option.repeat:
        return
    reports = [each for group in terminalreporter.stats.values() for each in group if hasattr(each, "failed")]
    failures = [report for report in reports if report.failed]
    for report in reports:
        if report.when == "teardown" and any(failure.nodeid == report.nodeid for failure in failures):
            terminalreporter.line(f"output of {report.nodeid}:\n{report.capstdout}{report.capstderr}")
    for report in failures:
        name = re.split("/|::", report.nodeid.partition("[")[0])[-1]
        terminalreporter.line(f"FAILED: {report.head_line}\n{report.longreprtext}")
        terminalreporter.line(config.option.repeat.format(name))


@pytest.fixture
def stack():
    """Closes members and other resources at the end of a test."""
    with contextlib.ExitStack() as stack:
        yield stack


@pytest.fixture
def start(stack, tmp_path_factory):
    """Starts a cluster for one test."""
    from servers import Cluster

    return lambda *flags, size=1: Cluster(stack, tmp_path_factory.mktemp("cluster"), size, flags)
