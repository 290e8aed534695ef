"""Compares two descriptions from `rustdoc-json`. Fails unless the breaks of the API are exactly those in a list."""

import argparse
import collections
import json
import pathlib
import re
import subprocess
import sys
import tempfile

from record.rust_paths import Crate

# Exit code of cargo-semver-checks after a complete run that has found breaks.
BREAKS_FOUND = 100


def lint_breaks(released_file, current):
    """Yields the findings of cargo-semver-checks without their places in the source, each with its whole text."""
    with tempfile.NamedTemporaryFile("w", suffix=".json") as file:
        print(json.dumps(current), file=file, flush=True)
        command = ["cargo-semver-checks", "semver-checks", "--release-type=minor", "--color=never"]
        command += ["--baseline-rustdoc", released_file, "--current-rustdoc", file.name]
        result = subprocess.run(command, stdout=subprocess.PIPE, text=True)
    failures = re.findall(r"^--- failure (\w+):.*?^Failed in:\n((?:  [^\n]*\n)+)", result.stdout, re.M | re.S)
    if result.returncode != (BREAKS_FOUND if failures else 0):
        sys.exit(f"{result.stdout}cargo-semver-checks ended with exit code {result.returncode}")
    for lint, lines in failures:
        # An item appears once for each of its paths, and the number of paths may grow.
        for line in set(map(str.strip, lines.splitlines())):
            yield f"{lint}: " + re.sub(r",? (previously )?(in|at) (file )?\S+:\d+", "", line), line


class Signatures:
    """The types in the public items of a crate, which cargo-semver-checks does not compare."""

    def __init__(self, crate, other):
        # A type is named after a path that both versions have, so that it can move behind a re-export.
        shared = {path for path, _ in other.items}
        self.crate, self.names = crate, {item["id"]: path for path, item in crate.items if item and path in shared}
        self.by_path = collections.defaultdict(set)
        for path, item in crate.items:
            if item:
                self.add(path, item, None)

    def add(self, path, item, owner):
        """Adds an item and its members. `owner` is the type for which `Self` stands."""
        ((kind, inner),) = item["inner"].items()
        if kind == "function":
            inputs, output = [described for _, described in inner["sig"]["inputs"]], inner["sig"]["output"]
            parts = {"async": inner["header"]["is_async"], "fn": inputs, "returns": output, **inner["generics"]}
        elif kind == "struct_field":
            parts = inner
        else:
            parts = {name: inner[name] for name in ("type", "generics", "bounds") if name in inner}
        self.by_path[path].add(self.text(parts, owner))
        for member, member_owner in self.members(kind, inner):
            self.add(f"{path}::{member['name']}{'()' * ('function' in member['inner'])}", member, member_owner)

    def members(self, kind, inner):
        crate = self.crate
        if kind in ("struct", "variant"):
            yield from ((field, None) for field in crate.public_fields(inner["kind"]))
        if kind in ("enum", "trait"):
            yield from ((member, None) for member in crate.public(inner["variants" if kind == "enum" else "items"]))
        if kind in ("struct", "enum"):
            for block in crate.inherent_impls(inner):
                yield from ((member, block["for"]) for member in crate.public(block["items"]))

    def name(self, reference):
        if reference["id"] in self.names:
            return self.names[reference["id"]]
        summary = self.crate.summaries.get(str(reference["id"]))
        parts = summary["path"] if summary else ["revgate", reference["path"].split("::")[-1]]
        # Private modules can differ between two versions of a crate. The standard library has the same version.
        return "::".join(parts if parts[0] in ("core", "alloc", "std") else [parts[0], parts[-1]])

    def text(self, value, owner):
        """Returns a part of the JSON as a text without rustdoc's ids and without the spelling of paths."""
        match value:
            case {"generic": "Self"} if owner:
                return self.text(owner, None)
            case {"resolved_path": inner} | {"angle_bracketed": inner} | {"primitive": inner}:
                return self.text(inner, owner)
            case {"id": _, "args": arguments}:
                return self.name(value) + (f"<{self.text(arguments, owner)}>" if arguments else "")
            case {"kind": {"type": {"is_synthetic": True}}}:
                return "impl"
            case dict():
                return " ".join(f"{name}({self.text(inner, owner)})" for name, inner in value.items() if inner)
            case list():
                return ", ".join(self.text(inner, owner) for inner in value)
        return str(value)


def type_breaks(released, current):
    """Yields each item whose types have changed, with both forms. cargo-semver-checks reports the missing items."""
    before, after = Signatures(released, current).by_path, Signatures(current, released).by_path
    for path in before.keys() & after.keys():
        if not before[path] <= after[path]:
            yield f"type_changed: {path}", f"was {sorted(before[path])}\n    now {sorted(after[path])}"


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    for name in ("released", "current", "list"):
        parser.add_argument(name, type=pathlib.Path)
    arguments = parser.parse_args()
    released, current = (json.loads(file.read_text()) for file in (arguments.released, arguments.current))
    found = dict([*type_breaks(Crate(released), Crate(current)), *lint_breaks(arguments.released, current)])
    listed = {line for line in arguments.list.read_text().splitlines() if line and not line.startswith("#")}
    for name in sorted(found.keys() - listed):
        print(f"new break: {name}\n    {found[name]}")
    for name in sorted(listed - found.keys()):
        print(f"listed, but not found: {name}")
    print(f"{len(found)} breaks found, {len(listed)} listed")
    sys.exit(found.keys() != listed)


if __name__ == "__main__":
    main()
