"""Runs Prometheus with the configuration of docs/monitoring.md, in accelerated time.

    manual_config.py print ADDRESS       print the configuration for a member with this address
    manual_config.py rates PROMETHEUS    check that the dashboard's rates have data with Grafana's default settings
"""

import json
import re
import sys
import time
from collections.abc import Iterator

import yaml
from block import block
from check import GRAFANA, WAIT_SECONDS_MAX, query_result, report, returns_data, targets
from view import duration

ROOT = GRAFANA.parent
SPEED = 15
PROMETHEUS_DEFAULT_INTERVAL = "1m"
# A new data source of Grafana assumes a scrape every 15 s, and computes rates over four such intervals.
GRAFANA_RATE_SECONDS = 60
RATES_MIN = 30


def accelerated(interval: str) -> str:
    return duration(int(interval[:-1]) * {"s": 1, "m": 60}[interval[-1]] / SPEED)


def configuration(address: str) -> dict[str, object]:
    config = yaml.safe_load(block(ROOT / "docs/monitoring.md", "Dashboard and alerts", "yaml"))
    [job] = config["scrape_configs"]
    job["scrape_interval"] = accelerated(job.get("scrape_interval", PROMETHEUS_DEFAULT_INTERVAL))
    job["static_configs"] = [{"targets": [address], "labels": {"instance": "revgate-0"}}]
    rule_files = [str(ROOT / name) for name in config["rule_files"]]
    return config | {"global": {"evaluation_interval": "1s"}, "rule_files": rule_files}


def check_rates(prometheus: str) -> Iterator[tuple[bool, str]]:
    """A rate is empty if its range has fewer than two samples, even if the metric exists."""
    found = (re.findall(r"(\w+)\{[^}]*\}\[\$__rate_interval\]", expression) for _, expression in targets())
    metrics = sorted({metric for names in found for metric in names if query_result(prometheus, metric)})
    yield len(metrics) >= RATES_MIN, f"the server has {len(metrics)} metrics of which the dashboard shows a rate"
    deadline = time.monotonic() + WAIT_SECONDS_MAX
    for metric in metrics:
        query = f"rate({metric}[{duration(GRAFANA_RATE_SECONDS / SPEED)}])"
        yield returns_data(prometheus, query, deadline), f"{query} returns data"


if __name__ == "__main__":
    match sys.argv[1:]:
        case ["print", address]:
            print(json.dumps(configuration(address)))
        case ["rates", prometheus]:
            sys.exit(not report(check_rates(prometheus)))
        case _:
            raise SystemExit(__doc__)
