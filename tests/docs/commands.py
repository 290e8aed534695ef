#!/usr/bin/env python3
"""Checks the commands of all pages without running them: commands.py REVGATE.

Each command must be valid shell, and call a known program. The subcommands and flags of revgate, the names for
`.ci/run`, the values for Helm and the targets for cargo must exist. Words in capitals are placeholders.
"""

import functools
import json
import re
import subprocess
import sys
import tomllib
from dataclasses import dataclass

from pages import ROOT, SHELLS, blocks, files, inline_code, simple_commands

PROGRAMS = set(
    """age-keygen base64 bash bbolt cargo cat cd cp curl date docker echo etcd etcdctl etcdutl export git go grep head
    helm java journalctl jq k3s kill kubeadm kubectl mkdir mv node npm opa openssl otelcol pip pngquant printf pytest
    python3 revgate rm sleep sort source systemctl terraform uvicorn wait xargs""".split()
)
# Flags of other programs that the manual names without their program.
FOREIGN_FLAGS = set(
    """--etcd-cafile --etcd-certfile --etcd-keyfile --etcd-servers --kube-version --no-hooks
    --proxy --reuse-values --set-json""".split()
)
# In these files, a flag without a program is a flag of revgate.
MANUAL = re.compile(r"docs/.*|README\.md|CHANGELOG\.md|grafana/runbook\.md")
# The suite etcd_flags checks the flags after this mark.
ETCD_FLAGS = "<!-- The rest of this page is generated from src/server/flags/etcd_flags/"
PLACEHOLDER = re.compile(r"[A-Z][A-Z_.-]*|.*[$…].*")


@dataclass
class Help:
    subcommands: set
    flags: set


@functools.cache
def help_of(revgate, *path):
    """Returns the subcommands and flags that the program lists for a command."""
    text = subprocess.run([revgate, *path, "--help"], check=True, capture_output=True, text=True, timeout=60).stdout
    has_subcommands = re.search(r"^Usage: .*<COMMAND>$", text, re.MULTILINE) and path != ("exec",)
    subcommands = re.findall(r"^  ([a-z][a-z-]*) ", text, re.MULTILINE) if has_subcommands else []
    definitions = re.findall(r"^ {2,6}((?:-\w, )?--?[\w-]+)", text, re.MULTILINE)
    aliases = re.findall(r"\[alias(?:es)?:([^\]]+)\]", text)
    return Help(set(subcommands) - {"help"}, set(re.findall(r"--?\w[\w-]*", " ".join(definitions + aliases))))


class Checker:
    def __init__(self, root, revgate):
        self.root, self.revgate, self.count = root, revgate, 0

    def all_flags(self, *path):
        own = help_of(self.revgate, *path)
        return own.flags.union(*(self.all_flags(*path, name) for name in own.subcommands))

    def revgate_errors(self, words):
        path, flags, may_be_value = [], [], False
        for word in words[: words.index("--")] if "--" in words else words:
            subcommands = help_of(self.revgate, *path).subcommands
            is_flag = re.match(r"--?[a-zA-Z]", word)
            if is_flag:
                flags.append(word.partition("=")[0])
            elif word in subcommands:
                path.append(word)
            elif subcommands and not may_be_value and not PLACEHOLDER.fullmatch(word):
                yield f"unknown command: {' '.join(['revgate', *path, word])}"
                return
            may_be_value = is_flag and "=" not in word
        known = help_of(self.revgate, *path).flags | (set() if path else help_of(self.revgate, "serve").flags)
        yield from (f"unknown flag: {' '.join(['revgate', *path, flag])}" for flag in flags if flag not in known)

    @functools.cached_property
    def ci_names(self):
        listing = subprocess.run([self.root / ".ci/run", "--list"], check=True, capture_output=True, text=True).stdout
        return {"--list", "--help", *listing.replace(": ", " ").split()}

    def ci_errors(self, words):
        names = words[: words.index("--")] if "--" in words else words
        unknown = [word for word in names if word not in self.ci_names and not PLACEHOLDER.fullmatch(word)]
        return [f"unknown suite or group: {word}" for word in unknown]

    def chart_has(self, key):
        schema = json.loads((self.root / "charts/revgate/values.schema.json").read_text())
        if key.startswith("config.settings."):
            return "--" + key.split(".")[2] in help_of(self.revgate, "serve").flags
        for name in key.split("."):
            if name not in schema.get("properties", {}):
                return schema.get("type") == "object" and schema.get("additionalProperties") is not False
            schema = schema["properties"][name]
        return True

    def helm_errors(self, words):
        keys = [value.partition("=")[0] for flag, value in pairs(words) if flag.startswith("--set")]
        return [f"unknown value of the chart: {key}" for key in keys if not self.chart_has(key)]

    def cargo_errors(self, words):
        manifest = tomllib.loads((self.root / "Cargo.toml").read_text())
        folders = {"--bench": "benches", "--test": "tests", "--example": "examples"}
        for flag, name in pairs(words):
            if flag in folders:
                declared = [target["name"] for target in manifest.get(flag[2:], [])]
                folder = self.root / folders[flag]
                exists = name in declared or (folder / f"{name}.rs").exists() or (folder / name / "main.rs").exists()
            else:
                exists = flag != "--profile" or name in {"dev", "release", *manifest.get("profile", {})}
            if not exists:
                yield f"unknown target of cargo: {flag} {name}"

    def script_errors(self, page, script):
        parsed = subprocess.run(["bash", "-n"], input=script, capture_output=True, text=True)
        if parsed.returncode != 0:
            yield f"invalid shell: {parsed.stderr.strip()}"
            return
        functions = re.findall(r"^(\w+)\(\) ", page.read_text(), re.MULTILINE)
        checks = {
            "revgate": self.revgate_errors,
            ".ci/run": self.ci_errors,
            "helm": self.helm_errors,
            "cargo": self.cargo_errors,
        }
        for program, *words in simple_commands(script):
            self.count += 1
            is_file = (self.root / program).is_file() or (page.parent / program).is_file()
            if program in checks:
                yield from checks[program](words)
            elif not (program in PROGRAMS or program in functions or is_file):
                yield f"unknown program: {program} (if it is correct, add it to PROGRAMS in tests/docs/commands.py)"

    def page_errors(self, page):
        text = page.read_text().partition(ETCD_FLAGS)[0]
        for language, code in blocks(text):
            if language in SHELLS:
                scripts = [code]
            elif language == "console":
                scripts = re.findall(r"^\$ (.*)", code, re.MULTILINE)
            else:
                # Units of systemd and tables of cron.
                scripts = re.findall(r"(?:ExecStart=\S*/|\* (?:root )?)(revgate [^$\n]*)", code)
            for script in scripts:
                yield from self.script_errors(page, script)
        for code in inline_code(text):
            first, _, rest = code.partition(" ")
            if rest and (first in PROGRAMS or first.startswith(".ci/")):
                yield from self.script_errors(page, code)
            elif first == "--set":
                yield from self.helm_errors(code.replace("'", "").split())
            elif MANUAL.fullmatch(str(page.relative_to(self.root))):
                if first in help_of(self.revgate).subcommands and rest.startswith("-"):
                    yield from self.revgate_errors(code.split())
                elif re.match(r"--\w", first) and first.partition("=")[0] not in self.all_flags() | FOREIGN_FLAGS:
                    yield f"unknown flag: {first}"

    def errors(self):
        pages = files(self.root, "*.md")
        return [f"{page.relative_to(self.root)}: {error}" for page in pages for error in self.page_errors(page)]


def pairs(words):
    return zip(words, words[1:], strict=False)


if __name__ == "__main__":
    checker = Checker(ROOT, sys.argv[1])
    found = checker.errors()
    print(*found, f"{checker.count} commands, {len(found)} errors", sep="\n")
    sys.exit(bool(found))
