#!/usr/bin/env python3
"""Checks the structure of the manual: links, named files, references from other files, and the length of lines."""

import re
import sys

from pages import ROOT, files, prose

FOLDERS = r"(?:src|tests|benches|docs|charts|grafana|openapi|examples|\.ci)"
# Rows of tables cannot be wrapped.
COLUMNS_MAX = 160
# A page that a file names, with an optional heading: `"Heading" in docs/page.md` or `docs/page.md#heading`.
REFERENCE = re.compile(rf'(?:"([^"\\\n]+)\\?" in )?(?<![\w/.-])({FOLDERS}/[\w/-]+\.md)(?:#([\w-]+))?')
# These files contain references of released versions, or faults for the tests of this check.
UNCHECKED = ("tests/released/", "tests/docs/")
# Limit of the manual for users.
PAGES_MAX = 26


def anchor_of(heading):
    return re.sub(r"[^\w\- ]", "", heading.lower()).replace(" ", "-")


def anchors(page):
    """Returns the anchors that GitHub creates for the headings of a page."""
    return set(map(anchor_of, re.findall(r"^#+ (.+)$", prose(page.read_text()), re.MULTILINE)))


def links(page):
    """Returns the text, the file and the anchor of each link within the repository."""
    for target in map("".join, re.findall(r'\]\(([^)\s]+)\)|<img src="([^"]+)"', prose(page.read_text()))):
        if not re.match(r"\w+:", target):
            path, _, anchor = target.partition("#")
            yield target, (page.parent / path).resolve() if path else page, anchor


def target_errors(target, file, anchor):
    if not file.exists():
        yield f"link to a missing file: {target}"
    elif anchor and anchor not in anchors(file):
        yield f"link to a missing heading: {target}"


def page_errors(root, page):
    text = page.read_text()
    for link in links(page):
        yield from target_errors(*link)
    for path in re.findall(rf"`({FOLDERS}/[\w./-]+)`", text):
        if not (root / path).exists():
            yield f"missing file: {path}"
    if page.is_relative_to(root / "docs"):
        if any(len(line) > COLUMNS_MAX and not line.startswith("|") for line in prose(text).splitlines()):
            yield f"a line has more than {COLUMNS_MAX} characters"


def reference_errors(root, file):
    for match in REFERENCE.finditer(file.read_text(errors="replace")):
        heading, path, anchor = match.groups()
        yield from target_errors(match[0], root / path, anchor_of(heading) if heading else anchor)


def reachable(start):
    found, pending = {start}, [start]
    while pending:
        new = {file for _, file, _ in links(pending.pop()) if file.suffix == ".md" and file.exists()} - found
        found |= new
        pending += new
    return found


def size_errors(root):
    manual = [root / "README.md", *root.glob("docs/*.md")]
    if len(manual) > PAGES_MAX:
        yield f"the manual has {len(manual)} pages, more than {PAGES_MAX}"


def errors(root):
    yield from size_errors(root)
    linked = reachable(root / "README.md")
    for file in files(root):
        name = str(file.relative_to(root))
        if name.startswith(UNCHECKED) and file.name != "README.md":
            continue
        found = list(page_errors(root, file) if file.suffix == ".md" else reference_errors(root, file))
        if file.suffix == ".md" and file not in linked:
            found.append("no chain of links leads here from README.md")
        yield from (f"{name}: {error}" for error in found)


if __name__ == "__main__":
    found = list(errors(ROOT))
    print(*found, f"{len(files(ROOT, '*.md'))} pages, {len(found)} errors", sep="\n")
    sys.exit(bool(found))
