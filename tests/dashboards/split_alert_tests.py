"""Splits the tests of the alerts into files that load only the rules that their tests depend on.

    split_alert_tests.py DIRECTORY      writes DIRECTORY/*.test.yaml

promtool evaluates every loaded rule in each simulated minute, which takes most of its time.
"""

import collections
import json
import sys
from pathlib import Path

import yaml
from check import GRAFANA, metrics_named


def read(name):
    # All values stay strings: the series 0x20 is not a hexadecimal number.
    return yaml.load((GRAFANA / name).read_text(), yaml.CBaseLoader)


def name_of(rule):
    return rule.get("alert") or rule["record"]


def needed_groups(groups, names):
    """Returns the groups with only the named rules, and the recording rules that these use."""
    kept = [group | {"rules": [rule for rule in group["rules"] if name_of(rule) in names]} for group in groups]
    used = {metric for group in kept for rule in group["rules"] for metric in metrics_named(rule["expr"])}
    return kept if used <= names else needed_groups(groups, names | used)


def main(directory):
    suite = read("alerts.test.yaml")
    groups = [group for file in suite["rule_files"] for group in read(file)["groups"]]
    tests_by_alerts = collections.defaultdict(list)
    for test in suite["tests"]:
        tests_by_alerts[frozenset(case["alertname"] for case in test["alert_rule_test"])].append(test)
    for alerts, tests in tests_by_alerts.items():
        name = "-".join(sorted(alerts))
        rules = directory / f"{name}.rules.yaml"
        rules.write_text(json.dumps({"groups": needed_groups(groups, alerts)}))
        # Without an order, promtool evaluates the groups in a random one.
        part = {"rule_files": [rules.name], "group_eval_order": [group["name"] for group in groups], "tests": tests}
        (directory / f"{name}.test.yaml").write_text(json.dumps(suite | part))


if __name__ == "__main__":
    main(Path(sys.argv[1]))
