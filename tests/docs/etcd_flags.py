"""Compares the flags in etcd's help text with docs/settings.md, and with the behavior of revgate.

Usage: etcd_flags.py classes|defaults|empty HELP_FILE REVGATE
"""

import collections
import json
import re
import subprocess
import sys
import tempfile
from pathlib import Path

PAGE = Path(__file__).resolve().parents[2] / "docs" / "settings.md"
FLAGS_MIN = 100
# The help text describes these defaults instead of giving them.
DESCRIBED = {"${name}.etcd": "default.etcd", "math.MaxUint32": "4294967295"}
# A value that turns a flag on, if `true` does not.
ENABLING = {"feature-gates": "StopGRPCServiceOnDefrag=true"}
# These flags ask for what always happens, so they are no settings.
ALWAYS_ON = {
    "compact-hash-check-enabled",
    "initial-corrupt-check",
    "enable-lease-checkpoint",
    "enable-lease-checkpoint-persist",
}


def flags_of_etcd(help_text):
    """Returns the default value of each flag."""
    found = re.findall(r"^ +--([a-z0-9-]+)(?: '?(.*?)'?)?$", help_text, re.MULTILINE)
    assert len(found) >= FLAGS_MIN, f"found only {len(found)} flags"
    return {name: DESCRIBED.get(value, value) for name, value in found}


def classes_in_page():
    classes = {}
    for section in PAGE.read_text().partition("\n## Flags of etcd\n")[2].split("\n### ")[1:]:
        heading, body = section.split("\n", 1)
        classes.update(dict.fromkeys(re.findall(r"`--([a-z0-9-]+)`", body), heading))
    return classes


def config_print(revgate, values, source):
    """Runs `config print` with settings from one source, in an empty directory."""
    flags, variables = [], {}
    with tempfile.TemporaryDirectory() as directory:
        if source == "flag":
            flags = [f"--{name}={value}" for name, value in values.items()]
        elif source == "variable":
            variables = {"ETCD_" + name.upper().replace("-", "_"): value for name, value in values.items()}
        else:
            Path(directory, "etcd.yml").write_text(json.dumps(values))
            flags = ["--config-file=etcd.yml"]
        command = [Path(revgate).resolve(), "config", "print", "--json", *flags]
        return subprocess.run(command, env=variables, cwd=directory, capture_output=True, text=True, check=False)


def check_classes(revgate, defaults):
    classes = classes_in_page()
    works = {setting["name"] for setting in json.loads(config_print(revgate, {}, "flag").stdout)["settings"]}
    for name in defaults:
        found = "Works"
        if name in ALWAYS_ON:
            assert not json.loads(config_print(revgate, {name: "true"}, "flag").stdout)["warnings"], f"--{name} warns"
        elif name not in works:
            done = config_print(revgate, {name: ENABLING.get(name, "true")}, "flag")
            assert "unexpected argument" not in done.stderr, f"revgate does not know --{name}"
            found = "Refused" if done.returncode else "Harmless"
            assert done.returncode or len(json.loads(done.stdout)["warnings"]) == 1, f"--{name} needs one warning"
        assert classes.get(name) == found, f"--{name}: the page says {classes.get(name)}, the program {found}"
    print(len(defaults), "flags:", dict(collections.Counter(classes[name] for name in defaults)))


def check_accepted(revgate, values):
    for source in ["flag", "variable", "file"]:
        done = config_print(revgate, values, source)
        assert done.returncode == 0, f"{source}: {done.stderr}"


def main():
    comparison, help_file, revgate = sys.argv[1:]
    defaults = flags_of_etcd(Path(help_file).read_text())
    if comparison == "classes":
        check_classes(revgate, defaults)
    else:
        check_accepted(revgate, {"defaults": defaults, "empty": dict.fromkeys(defaults, "")}[comparison])


if __name__ == "__main__":
    main()
