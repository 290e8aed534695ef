#!/usr/bin/env python3
"""Checks that links in the documentation lead to existing files and headings, and that files named in it exist."""

import pathlib
import re
import subprocess
import sys

ROOT = pathlib.Path(__file__).parents[2]
FOLDERS = r"(?:src|tests|benches|docs|charts|grafana|openapi|examples|\.ci)"


def anchors(page):
    """Returns the anchors that GitHub creates for the headings of a page."""
    text = re.sub(r"^```.*?^```", "", page.read_text(), flags=re.MULTILINE | re.DOTALL)
    headings = re.findall(r"^#+ (.+)$", text, re.MULTILINE)
    return {re.sub(r"[^\w\- ]", "", heading.lower()).replace(" ", "-") for heading in headings}


def errors(page):
    text = page.read_text()
    for target in re.findall(r"\]\(([^)\s]+)\)", text):
        if re.match(r"\w+:", target):
            continue
        path, _, anchor = target.partition("#")
        file = (page.parent / path).resolve() if path else page
        if not file.exists():
            yield f"link to a missing file: {target}"
        elif anchor and anchor not in anchors(file):
            yield f"link to a missing heading: {target}"
    for path in re.findall(rf"`({FOLDERS}/[\w./-]+)`", text):
        if not (ROOT / path).exists():
            yield f"missing file: {path}"


def main():
    pages = subprocess.run(["git", "ls-files", "*.md"], cwd=ROOT, check=True, capture_output=True, text=True).stdout.split()
    found = [f"{page}: {error}" for page in pages for error in errors((ROOT / page).resolve())]
    print(*found, f"{len(pages)} pages, {len(found)} errors", sep="\n")
    return bool(found)


sys.exit(main())
