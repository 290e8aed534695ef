"""Tests that the chart has each value that the manual offers in place of a value of Bitnami's chart."""

import re

import yaml
from support import CHART, ROOT

# A value, in contrast to other code in a cell.
NAME = re.compile(r"`([a-z][\w.]*)`")


def offered_values() -> list[str]:
    page = (ROOT / "docs/moving-from-etcd.md").read_text()
    table = page.split("| Bitnami | revgate |\n| --- | --- |\n")[1].split("\n\n")[0]
    offered = []
    for row in table.splitlines():
        theirs, ours = row.strip("|").split("|")
        names = NAME.findall(theirs + ours if "the same name" in ours else ours)
        assert names, f"the row offers no value: {row}"
        offered += names
    return offered


def has_value(name: str) -> bool:
    values = yaml.safe_load((CHART / "values.yaml").read_text())
    for part in name.split("."):
        if not isinstance(values, dict) or part not in values:
            return False
        values = values[part]
    return True


def test_the_table_for_users_of_bitnami_names_only_values_of_the_chart():
    assert not has_value("auth.rbac.create")
    assert [name for name in offered_values() if not has_value(name)] == []
