#!/usr/bin/env python3
"""Compares the references of routes, settings and metrics with the program: reference.py REVGATE [--write].

A name that only the manual has is an error, and so is one that only the program has. With --write, first generates the
table of revgate's own metrics.
"""

import json
import os
import re
import subprocess
import sys
import tempfile
from dataclasses import dataclass
from pathlib import Path

import execute
from pages import ROOT

METRIC = r"(?:revgate|etcd|grpc_server|process|os_fd)_\w+"
METRICS_HEADER = "| metric | meaning |\n| --- | --- |\n"
METRICS_TABLE = re.compile(re.escape(METRICS_HEADER) + r"(?:\|.*\n)*")
METRICS_SOURCES = ("src/base/metrics.rs", "src/base/metrics/*.rs", "src/features/*/metrics.rs")


@dataclass
class Program:
    path: str
    # Each route is a method and a path, such as `GET /kv`.
    routes: set
    # The help text of each metric, by name.
    metrics: dict

    def settings(self):
        """Returns the default of each setting, by its flag."""
        with tempfile.TemporaryDirectory() as work:
            command = [self.path, "config", "print", "--json"]
            printed = subprocess.run(command, cwd=work, env={}, check=True, stdout=subprocess.PIPE, timeout=60)
        return {"--" + setting["name"]: setting["value"] for setting in json.loads(printed.stdout)["settings"]}


def declared_metrics():
    """Returns the metrics in the source, because a server exports one with labels only after its first event."""
    text = "".join(file.read_text() for pattern in METRICS_SOURCES for file in ROOT.glob(pattern))
    help_first = re.findall(rf'let help =\s*"([^"]+)";[^"]*"({METRIC})",\s*help', text)
    return dict(re.findall(rf'"({METRIC})",\s*"([^"]+)"', text)) | {name: meaning for meaning, name in help_first}


def read_program(revgate):
    """Starts a server, and reads its routes and metrics."""
    with tempfile.TemporaryDirectory() as work:
        requests = [f"curl localhost:2379/{name} >'{work}/{name}'" for name in ("openapi.json", "metrics")]
        if output := execute.failure(revgate, requests):
            raise RuntimeError(output)
        paths = json.loads(Path(work, "openapi.json").read_text())["paths"]
        exported = dict(re.findall(r"^# HELP (\w+) (.*)", Path(work, "metrics").read_text(), re.MULTILINE))
    routes = {f"{method.upper()} {path}" for path in paths for method in paths[path] if method != "parameters"}
    return Program(os.path.abspath(revgate), routes, declared_metrics() | exported)


def section(text, heading):
    return text.partition(f"# {heading}\n")[2].partition("\n## ")[0]


def differences(documented, actual):
    yield from (f"the manual lacks {name}" for name in sorted(set(actual) - set(documented)))
    yield from (f"the program lacks {name}" for name in sorted(set(documented) - set(actual)))


def documented_routes(text):
    """Returns the routes of the table, where an entry can omit the methods and the folder of the previous one."""
    for cell in re.findall(r"^\| (`.*?) \|", section(text, "Routes"), re.MULTILINE):
        methods = path = ""
        for new_methods, name in re.findall(r"`(?:([A-Z,]+) )?([^`]+)`", cell):
            methods = new_methods or methods
            path = name if name.startswith("/") else f"{path.rpartition('/')[0]}/{name}"
            yield from (f"{method} {path}" for method in methods.split(","))


def route_errors(text, program):
    return differences(set(documented_routes(text)), program.routes)


def setting_errors(text, program):
    common, defaults = section(text, "Common settings"), program.settings()
    yield from differences(re.findall(r"`(--[\w-]+)`", common + section(text, "Other settings")), defaults)
    for flag, value in re.findall(r"^\| `(--[\w-]+)` .* `(.*)` \|$", common, re.MULTILINE):
        if flag in defaults and value != defaults[flag]:
            yield f"the default of {flag} is {defaults[flag]}, not {value}"


def with_metrics_table(text, program):
    own = sorted(name for name in program.metrics if name.startswith("revgate_"))
    table = METRICS_HEADER + "".join(f"| `{name}` | {program.metrics[name]} |\n" for name in own)
    return METRICS_TABLE.sub(lambda _: table, text)


def metric_errors(text, program):
    yield from differences(re.findall(METRIC, section(text, "All metrics")), program.metrics)
    queried = {name.removesuffix("_bucket") for name in re.findall(METRIC, text.partition("# All metrics\n")[0])}
    yield from (f"a query uses the unknown metric {name}" for name in sorted(queried - set(program.metrics)))
    if with_metrics_table(text, program) != text:
        yield "the table of metrics is outdated; run `tests/docs/reference.py REVGATE --write`"


CHECKS = {"docs/limits.md": route_errors, "docs/settings.md": setting_errors, "docs/monitoring.md": metric_errors}


def main(revgate, *options):
    program = read_program(revgate)
    if options == ("--write",):
        page = ROOT / "docs/monitoring.md"
        page.write_text(with_metrics_table(page.read_text(), program))
    found = [
        f"{name}: {error}" for name, check in CHECKS.items() for error in check((ROOT / name).read_text(), program)
    ]
    counts = f"{len(program.routes)} routes, {len(program.settings())} settings, {len(program.metrics)} metrics"
    print(*found, f"{counts}, {len(found)} errors", sep="\n")
    return bool(found)


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
