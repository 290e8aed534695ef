#!/usr/bin/env python3
"""Sends the same requests to a new etcd and a new revgate, and compares the responses.

    run.py --etcd PROGRAM --revgate PROGRAM [--follow] [--at-once NUMBER] [THEME…]

README.md describes the format of the cases. intended.md lists the accepted differences. Needs only the standard library.
"""

import argparse
import contextlib
import difflib
import json
import queue
import sys
import time
from concurrent.futures import ThreadPoolExecutor, as_completed
from pathlib import Path

from cases import METHODS, Theme, escaped, expand
from compare import Intended, differences, masked, masked_text
from following import Source
from servers import READY_SECONDS_MAX, Server
from wire import HttpStream, WebSocket, as_json, raw, request

HERE = Path(__file__).resolve().parent
# Time limit for expected messages. Long enough for a busy machine.
MESSAGE_SECONDS_MAX = 60
# Time without messages after which a stream counts as silent.
QUIET_SECONDS = 0.4
UNTIL_SECONDS_MAX = 60
UNTIL_LOOK_SECONDS = 0.1
SHOWN_LINES_MAX = 40
SHOWN_COLUMNS_MAX = 240
NOTHING_TO_COMPARE = ("OPEN", "CHUNKED", "WS", "SEND", "FINISH", "HANGUP")
# Maximum number of attempts for a request whose connection is reset.
RESET_ATTEMPTS = 3


def response_to(server, case, silent):
    """Runs a case on a server. Returns the response as JSON with masked values, or `None`. Does not wait if the server is expected to
    be silent."""
    words = expand(case.words, server.variables)
    headers = [tuple(part.strip() for part in expand(argument, server.variables).split(":", 1)) for argument in case.option("header")]
    # The values of variables in an escaped body are not escaped.
    encode = escaped if case.option("escaped") else str.encode
    if case.verb == "RAW":
        return of_response(server, case, raw(server.port, escaped(words)))
    if case.verb in METHODS:
        path, _, body = words.partition(" ")
        send = lambda: request(server.port, case.verb, path, headers, encode(body) if case.verb != "GET" or body else None)
        return until(server, case, send)
    name, _, rest = words.partition(" ")
    if case.verb in ("OPEN", "CHUNKED"):
        method, path, body = (*rest.split(" ", 2), "")[:3]
        stream = HttpStream(server.port, method, path, headers, encode(body), chunked=case.verb == "CHUNKED")
        server.streams[name] = stream
        return None
    if case.verb == "WS":
        server.streams[name] = WebSocket(server.port, rest, headers)
        return None
    return of_stream(server, case, server.streams[name], rest, encode, silent)


def until(server, case, send):
    """Repeats a request until its response has the expected value."""
    deadline = time.monotonic() + UNTIL_SECONDS_MAX
    while True:
        response = send()
        if all(
            str(member(as_json(response.body), path)) == value
            for path, _, value in (wanted.partition(" ") for wanted in case.option("until"))
        ) or time.monotonic() > deadline:
            return of_response(server, case, response)
        time.sleep(UNTIL_LOOK_SECONDS)


def of_response(server, case, response):
    seen = {"status": response.status, "type": response.headers.get("Content-Type", "")}
    for name in case.option("show"):
        seen[f"header {name}"] = masked_text(", ".join(response.headers.get_all(name, ["(absent)"])), server, {})
    seen["body"] = body_of(server, case, response.body)
    return seen


def body_of(server, case, text):
    """Returns a body as JSON, as a list with the JSON of each line, or as text."""
    value = as_json(text)
    if value is None:
        lines = [as_json(line) for line in text.splitlines() if line.strip()]
        value = lines if lines and None not in lines else text.decode(errors="backslashreplace")
    return prepared(server, case, value)


def prepared(server, case, value):
    for argument in case.option("save"):
        name, _, path = argument.partition(" ")
        server.variables[name] = member(value, path)
    for path in case.option("mask"):
        replace_member(value, path.split("."), "<masked>")
    for path in case.option("drop"):
        replace_member(value, path.split("."), None)
    value = masked(value, server, server.variables)
    if case.option("any-text"):
        value = without_text(value)
    if case.option("unordered"):
        value = in_order(value)
    return value


def member(value, path):
    """Returns the value at a path like `kvs.0.lease`, or `None`."""
    for step in path.split("."):
        try:
            value = value[int(step)] if isinstance(value, list) else value[step]
        except (KeyError, IndexError, TypeError, ValueError):
            return None
    return value


def replace_member(value, steps, new):
    """Replaces the value at a path, if it exists. `None` removes it."""
    for step in steps[:-1]:
        value = member(value, step)
    if member(value, steps[-1]) is not None:
        place = int(steps[-1]) if isinstance(value, list) else steps[-1]
        if new is None:
            del value[place]
        else:
            value[place] = new


def without_text(value):
    """Returns an error without its text."""
    if isinstance(value, list):
        return [without_text(inner) for inner in value]
    if not isinstance(value, dict):
        return value
    words = ("message", "error") if "code" in value else ()
    return {
        key: "<text>" if key in words and isinstance(inner, str) else without_text(inner)
        for key, inner in value.items()
        if key != "details"
    }


def in_order(value):
    if isinstance(value, str) and "\n" in value:
        return "\n".join(sorted(value.split("\n")))
    if isinstance(value, list):
        return sorted((in_order(inner) for inner in value), key=json.dumps)
    if isinstance(value, dict):
        return {key: in_order(inner) for key, inner in value.items()}
    return value


def of_stream(server, case, stream, rest, encode, silent):
    if case.verb == "SEND":
        try:
            stream.send(encode(rest))
        except OSError:
            pass
    elif case.verb == "FINISH":
        stream.finish()
    elif case.verb == "HANGUP":
        stream.hang_up()
    else:
        return read_stream(server, case, stream, rest, silent)
    return None


def read_stream(server, case, stream, rest, silent):
    """Reads messages (READ), events (EVENTS), nothing (QUIET), or everything to the end (ENDED)."""
    seen = {"messages": []}
    events = []
    count = int(rest) if rest else 0
    while True:
        # revgate always sends the header at once, so wait for it.
        quiet = silent or case.verb == "QUIET" and (server.name == "etcd" or stream.has_head)
        waits = QUIET_SECONDS if quiet else MESSAGE_SECONDS_MAX
        if case.verb == "READ" and len(seen["messages"]) >= count or case.verb == "EVENTS" and len(events) >= count:
            break
        try:
            kind, value = stream.next(waits)
        except queue.Empty:
            if case.verb != "QUIET":
                seen["silence"] = True
            break
        if kind == "head":
            status, headers = value
            seen["status"], seen["type"] = status, headers.get("Content-Type", "")
            for name in case.option("show"):
                seen[f"header {name}"] = ", ".join(headers.get_all(name, ["(absent)"]))
        elif kind == "message":
            message = as_json(value)
            message = message if message is not None else value.decode(errors="backslashreplace")
            if case.verb == "EVENTS" and member(message, "result.events"):
                events.extend(message["result"]["events"])
            else:
                seen["messages"].append(message)
        else:
            seen[kind] = True if value is None else value
            if kind == "end":
                break
    seen["messages"] = prepared(server, case, seen["messages"])
    if case.verb == "EVENTS":
        seen["events"] = prepared(server, case, events)
    return seen


class Report:
    """The results of a theme."""

    def __init__(self):
        self.passed = self.requests = 0
        self.failures = []


def run_theme(theme, given, intended):
    """Runs a theme on new servers."""
    began, report = time.monotonic(), Report()
    etcd_command = [given.etcd, *theme.flags, "--log-level", "error", "--unsafe-no-fsync"]
    with contextlib.ExitStack() as started:
        source = started.enter_context(contextlib.closing(Source(etcd_command))) if given.follow else None
        revgate_command = [given.revgate, "serve", *theme.flags, *(source.follow_flags() if source else [])]
        reference = started.enter_context(contextlib.closing(Server("etcd", etcd_command)))
        revgate = started.enter_context(contextlib.closing(Server("revgate", revgate_command)))
        servers = [reference, revgate]
        for server in servers:
            server.wait_ready(server.is_ready, READY_SECONDS_MAX)
        for case in theme.cases:
            if source and (missing := source.wait_for_users(revgate)):
                report.failures.append(f"users and roles before {case.id} (line {case.line})\n    {missing}")
            report.requests += case.verb in METHODS or case.verb in ("RAW", "OPEN", "CHUNKED", "WS", "SEND")
            etcd, ours = (
                response_or_failure(server, case, server.name == "etcd" and intended.is_silence(case.id)) for server in servers
            )
            if source:
                source.repeat(case, response_to)
            if case.verb in NOTHING_TO_COMPARE and etcd == ours:
                continue
            left = intended.unexpected(case.id, differences(etcd, ours))
            if left:
                what = f"{case.id} (line {case.line}) {case.verb} {case.words[:300]}"
                report.failures.append(f"{what}\n{side_by_side(etcd, ours, left)}")
            else:
                report.passed += 1
    seconds = time.monotonic() - began
    for text in report.failures:
        print(f"DIFFERS: {text}", flush=True)
    print(f"{theme.name}: {report.passed} as expected, {len(report.failures)} different, {seconds:.0f} s", flush=True)
    return report


def response_or_failure(server, case, silent):
    """Returns the response, or the type of the exception."""
    for _ in range(RESET_ATTEMPTS):
        try:
            return response_to(server, case, silent)
        except Exception as error:  # A failure is compared like a response.
            failure = error
            # etcd closes the connection after a malformed request. If that happens while the body is still on its way, the
            # client cannot read the response.
            if not isinstance(error, ConnectionResetError):
                break
    return {"failure": type(failure).__name__}


def side_by_side(etcd, ours, unexpected):
    texts = [json.dumps(response, indent=1, sort_keys=True).splitlines() for response in (etcd, ours)]
    diff = list(difflib.unified_diff(*texts, "etcd", "revgate", lineterm="", n=2))
    lines = [*(difference.text for difference in unexpected[:SHOWN_LINES_MAX]), *diff[:SHOWN_LINES_MAX]]
    return "\n".join("    " + line[:SHOWN_COLUMNS_MAX] for line in lines)


def main():
    arguments = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    arguments.add_argument("--etcd", required=True, help="path of etcd")
    arguments.add_argument("--revgate", required=True, help="path of revgate")
    arguments.add_argument("--follow", action="store_true", help="make revgate follow a second etcd")
    arguments.add_argument("--at-once", type=int, default=4, help="number of themes to run at a time")
    arguments.add_argument("themes", nargs="*", help="themes to run (default: all)")
    given = arguments.parse_args()
    themes = [Theme(path) for path in sorted((HERE / "cases").glob("*.txt"))]
    all_names = {theme.name for theme in themes}
    if given.themes:
        themes = [theme for theme in themes if theme.name in given.themes]
    pages = [HERE / "intended.md", *([HERE / "following.md"] if given.follow else [])]
    intended = Intended(pages)
    # Themes mostly wait, so several run at a time.
    with ThreadPoolExecutor(given.at_once) as pool:
        running = [pool.submit(run_theme, theme, given, intended) for theme in themes]
        reports = [done.result() for done in as_completed(running)]
    unneeded = [] if given.themes else list(intended.unneeded(pages[-1], all_names))
    for text in unneeded:
        print(f"DIFFERS: {text}", flush=True)
    failed = len(unneeded) + sum(len(report.failures) for report in reports)
    print(f"{sum(report.requests for report in reports)} requests sent to each")
    print(f"{sum(report.passed for report in reports)} passed, {failed} failed")
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
