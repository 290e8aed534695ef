#!/usr/bin/env python3
"""Runs the commands in the `console` blocks of a page, and compares their output with the page.

    console.py PAGE PORT

`…` stands for any text. Headers are compared in lower case, and only those that the page shows.
"""

import re
import subprocess
import sys


def examples(page):
    """Returns the commands with their expected output."""
    found = []
    for block in re.findall(r"```console\n(.*?)```", page, re.DOTALL):
        for example in re.split(r"^\$ ", block, flags=re.MULTILINE)[1:]:
            command, _, output = example.partition("\n")
            found.append((command, output))
    return found


def without_other_headers(output, expected):
    """Returns the output of `curl -i` without the headers that the page does not show."""
    head, _, body = output.replace("\r\n", "\n").partition("\n\n")
    names = [line.split(":")[0] for line in expected.partition("\n\n")[0].splitlines()[1:]]
    status, *lines = head.splitlines()
    headers = {name.lower(): value for name, value in (line.split(": ", 1) for line in lines)}
    shown = [f"{name}: {headers.get(name, 'missing')}" for name in names]
    return "\n".join([status, *shown]) + "\n\n" + body


def matches(output, expected):
    pattern = ".*".join(map(re.escape, expected.rstrip("\n").split("…")))
    return re.fullmatch(pattern, output.rstrip("\n")) is not None


def main():
    page, port = sys.argv[1:]
    failed = 0
    for command, expected in examples(open(page, encoding="utf-8").read()):
        run = command.replace("localhost:2379", f"127.0.0.1:{port}").replace("curl ", "curl -sS ", 1)
        output = subprocess.run(["bash", "-c", run], stdout=subprocess.PIPE, text=True, timeout=60, check=False).stdout
        if expected.startswith("HTTP/"):
            output = without_other_headers(output, expected)
        if not matches(output, expected):
            failed += 1
            print(f"$ {command}\nexpected: {expected}but got: {output}")
    print(f"{len(examples(open(page, encoding='utf-8').read()))} commands, {failed} with another output")
    sys.exit(bool(failed))


if __name__ == "__main__":
    main()
