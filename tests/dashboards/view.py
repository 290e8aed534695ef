"""Evaluates the queries of the dashboard in a real Prometheus, with the variables that Grafana would insert."""

import json
import math
import re
import time
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from urllib.parse import urlencode

from check import dashboard, panels
from kit.client import fetch_json, until
from kit.launcher import HOST, Process, Unavailable, free_port

# Longer than the test, so that a rate covers all samples.
HOUR = 3600
POLL_SECONDS = 0.2


class Prometheus(Process):
    """Scrapes itself, and the given addresses with their labels."""

    def __init__(self, work: Path, targets: Mapping[str, Mapping[str, str]]) -> None:
        address = f"{HOST}:{free_port()}"
        self.url = f"http://{address}"
        members = [{"targets": [target], "labels": labels} for target, labels in targets.items()]
        jobs = [
            {"job_name": "revgate", "static_configs": members},
            {"job_name": "prometheus", "static_configs": [{"targets": [address]}]},
        ]
        config = work / "prometheus.json"
        config.write_text(json.dumps({"global": {"scrape_interval": "1s"}, "scrape_configs": jobs}))
        flags = [f"--config.file={config}", f"--storage.tsdb.path={work / 'tsdb'}", f"--web.listen-address={address}"]
        super().__init__(["prometheus", *flags], work / "prometheus.log")

    def query(self, expression: str) -> list[tuple[dict[str, str], float]]:
        result = fetch_json(f"{self.url}/api/v1/query?{urlencode({'query': expression})}")["data"]["result"]
        return [(series["metric"], float(series["value"][1])) for series in result]

    def wait_for_scrapes(self, targets: int) -> None:
        """Waits until this many targets have a successful scrape that began after the call."""
        began = time.monotonic()

        def are_scraped() -> bool:
            if len(self.query(f"max_over_time(up[{duration(time.monotonic() - began)}]) == 1")) == targets:
                return True
            active = fetch_json(f"{self.url}/api/v1/targets")["data"]["activeTargets"]
            raise Unavailable([(target["labels"], target["lastError"]) for target in active])

        until(are_scraped, f"Prometheus has scraped {targets} targets", POLL_SECONDS)


@dataclass
class View:
    """The dashboard with a choice of variables. A variable without a choice is "All"."""

    prometheus: Prometheus
    choice: Mapping[str, str]

    def __post_init__(self) -> None:
        variables = dashboard()["templating"]["list"]
        self.values = {each["name"]: each["allValue"] for each in variables if "allValue" in each} | dict(self.choice)
        self.panels = {panel["title"]: panel for panel in panels() if panel["type"] != "row"}

    def lines(self, title: str, rate_seconds: float = HOUR) -> list[tuple[str, float]]:
        """Returns the legend and the current value of each line of a panel."""
        values = self.values | {"__rate_interval": duration(rate_seconds)}
        return [
            (legend(target["legendFormat"], labels), value)
            for target in self.panels[title]["targets"]
            for labels, value in self.prometheus.query(re.sub(r"\$(\w+)", lambda name: values[name[1]], target["expr"]))
        ]

    def value(self, title: str, name: str = "", rate_seconds: float = HOUR) -> float:
        """Returns the value of the line with this legend. Returns NaN if the panel or the line is missing."""
        return dict(self.lines(title, rate_seconds) if title in self.panels else []).get(name, math.nan)

    def total(self, title: str, name: str) -> float:
        """Returns the number of events that a line with a rate has shown since the first scrape."""
        return self.value(title, name) * HOUR


def duration(seconds: float) -> str:
    return f"{math.ceil(seconds * 1000)}ms"


def legend(template: str, labels: Mapping[str, str]) -> str:
    return re.sub(r"\{\{(\w+)\}\}", lambda name: labels.get(name[1], ""), template).strip()
