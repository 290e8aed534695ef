"""Keeps README.md and the tests in step."""

import re
from pathlib import Path

from pages import ROOT, files

HERE = Path(__file__).parent


def functions(paths):
    return {name for path in paths for name in re.findall(r"\b(?:def|fn) (\w+)\(", path.read_text())}


def test_the_list_names_all_tests_and_no_others():
    rows = [line.split(" | ") for line in (HERE / "README.md").read_text().splitlines()]
    listed = {name for row in rows if len(row) == 4 for name in re.findall(r"`(\w+_\w+)`", row[3])}
    own = {name for name in functions(set(HERE.glob("test_*.py")) - {Path(__file__)}) if name.startswith("test_")}
    assert own - listed == set()
    assert listed - functions(files(ROOT, "*.rs") + files(ROOT, "tests/*.py")) == set()
