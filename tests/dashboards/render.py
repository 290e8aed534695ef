"""Draws the first screen of the dashboard as a web page, with data from Prometheus. Chromium turns it into a picture.

    render.py PROMETHEUS START END FILE     START and END are Unix times

Layout, units, colors and legends are those of Grafana. Fails if a panel has no data.
"""

import html
import json
import math
import pathlib
import re
import sys
import time
import urllib.parse

from kit.client import fetch_json

DASHBOARD = pathlib.Path(__file__).parents[2] / "grafana" / "dashboard.json"
POINTS = 240
RATE_SPAN = "20s"
# Sizes in pixels. Panels are placed in a grid of 24 columns.
COLUMN, ROW, GAP = 60, 38, 8
AXIS_WIDTH, CHART_HEIGHT = 62, 250
TICKS_MAX = 5

TEXT = "#ccccdc"
COLORS = {"green": "#73bf69", "orange": "#ff9830", "red": "#f2495c", "text": TEXT}
LINES = ["#73bf69", "#f2cc0c", "#8ab8ff", "#ff780a", "#f2495c", "#5794f2", "#b877d9", "#705da0", "#37872d", "#fade2a", "#447ebc", "#c15c17"]
STYLE = f"""
body {{ margin: {GAP}px; background: #111217; color: {TEXT}; font: 13px Inter, "Liberation Sans", sans-serif; }}
section {{ position: absolute; box-sizing: border-box; padding: 8px; background: #181b1f; border: 1px solid #2c2f36; border-radius: 2px; }}
h2 {{ margin: 0 0 6px; font-size: 14px; font-weight: 500; }}
.value {{ font-size: 34px; font-weight: 500; text-align: center; }}
.legend {{ display: flex; flex-wrap: wrap; gap: 2px 14px; margin-left: 8px; font-size: 12px; }}
.legend i {{ display: inline-block; width: 14px; height: 4px; margin-right: 5px; border-radius: 1px; vertical-align: middle; }}
text {{ fill: #9a9aa8; font-size: 12px; }}
"""


def scaled(value, units, factor):
    index = 0
    while abs(value) >= factor and index < len(units) - 1:
        value, index = value / factor, index + 1
    return f"{value:.3g}{units[index]}"


def formatted(value, unit):
    if unit == "s":
        for limit, factor, name in [(1e-3, 1e6, "µs"), (1, 1e3, "ms"), (120, 1, "s"), (7200, 1 / 60, "min"), (172800, 1 / 3600, "h")]:
            if 0 < value < limit:
                return f"{value * factor:.3g} {name}"
        return f"{value / 86400:.3g} days" if value else "0 s"
    if unit == "bytes":
        return scaled(value, [" B", " KiB", " MiB", " GiB"], 1024)
    if unit == "percentunit":
        return f"{value * 100:.3g}%"
    return scaled(value, ["", " K", " Mil"], 1000) + {"reqps": " req/s"}.get(unit, "")


class Prometheus:
    def __init__(self, address, start, end):
        self.address, self.start, self.end = address, start, end

    def series(self, query):
        """Returns the labels, times and values of each series."""
        query = re.sub(r"\$(job|namespace|instance)\b", ".*", query.replace("$__rate_interval", RATE_SPAN))
        span = {"start": self.start, "end": self.end, "step": (self.end - self.start) / POINTS}
        url = f"{self.address}/api/v1/query_range?" + urllib.parse.urlencode({"query": query, **span})
        result = fetch_json(url, seconds=30)["data"]["result"]
        for series in result:
            points = [(float(at), float(value)) for at, value in series["values"] if value != "NaN"]
            if points:
                yield series["metric"], *zip(*points)


def stat(panel, prometheus):
    defaults = panel["fieldConfig"]["defaults"]
    values = [values[-1] for target in panel["targets"] for _, _, values in prometheus.series(target["expr"])]
    if not values:
        return ""
    reached = [step["color"] for step in defaults["thresholds"]["steps"] if step["value"] is None or values[0] >= step["value"]]
    texts = {key: option["text"] for mapping in defaults["mappings"] if mapping["type"] == "value" for key, option in mapping["options"].items()}
    value = round(values[0], defaults.get("decimals", 9) + 2 * (defaults["unit"] == "percentunit"))
    text = texts.get(f"{value:g}") or formatted(value, defaults["unit"])
    return f'<div class="value" style="color: {COLORS[reached[-1]]}">{text}</div>'


def tick_step(highest, unit):
    """Returns the distance of the labels on the vertical axis: a round number in the unit."""
    base = 1024 ** max(0, int(math.log(highest, 1024))) if unit == "bytes" else 1
    power = 10 ** math.floor(math.log10(highest / base / TICKS_MAX))
    return next(step for step in (power * factor * base for factor in (1, 2, 5, 10)) if highest / step <= TICKS_MAX)


def timeseries(panel, prometheus):
    unit = panel["fieldConfig"]["defaults"]["unit"]
    lines = []
    for target in panel["targets"]:
        for labels, times, values in prometheus.series(target["expr"]):
            name = re.sub(r"\{\{\s*(\w+)\s*\}\}", lambda match: labels.get(match[1], ""), target["legendFormat"]).strip()
            lines.append((name, times, values))
    if not lines:
        return ""
    width = panel["gridPos"]["w"] * COLUMN - GAP - 18
    highest = max(max(values) for _, _, values in lines) * 1.08 or 1
    step = tick_step(highest, unit)
    bottom = CHART_HEIGHT - 22

    def x(at):
        return AXIS_WIDTH + (at - prometheus.start) / (prometheus.end - prometheus.start) * (width - AXIS_WIDTH)

    def y(value):
        return bottom - value / highest * (bottom - 6)

    drawn = []
    for tick in range(int(highest / step) + 1):
        at = y(tick * step)
        drawn.append(f'<line x1="{AXIS_WIDTH}" x2="{width}" y1="{at:.1f}" y2="{at:.1f}" stroke="#2a2d33"/>')
        drawn.append(f'<text x="{AXIS_WIDTH - 8}" y="{at + 4:.1f}" text-anchor="end">{formatted(tick * step, unit)}</text>')
    for at in range(math.ceil(prometheus.start / 30) * 30, int(prometheus.end), 30):
        if AXIS_WIDTH + 20 < x(at) < width - 24:
            drawn.append(f'<text x="{x(at):.1f}" y="{CHART_HEIGHT - 4}" text-anchor="middle">{time.strftime("%H:%M:%S", time.gmtime(at))}</text>')
    for (_, times, values), color in zip(lines, LINES * len(lines)):
        points = " ".join(f"{x(at):.1f},{y(value):.1f}" for at, value in zip(times, values))
        drawn.append(f'<polygon points="{x(times[0]):.1f},{bottom} {points} {x(times[-1]):.1f},{bottom}" fill="{color}" fill-opacity="0.1"/>')
        drawn.append(f'<polyline points="{points}" fill="none" stroke="{color}" stroke-width="2" stroke-linejoin="round"/>')
    legend = "".join(f'<span><i style="background: {color}"></i>{html.escape(name)}</span>' for (name, _, _), color in zip(lines, LINES * len(lines)))
    return f'<svg width="{width}" height="{CHART_HEIGHT}">{"".join(drawn)}</svg><div class="legend">{legend}</div>'


def main(address, start, end, path):
    prometheus, empty, page = Prometheus(address, float(start), float(end)), [], []
    for panel in json.loads(DASHBOARD.read_text())["panels"]:
        if panel["type"] == "row":
            continue
        grid, title = panel["gridPos"], html.escape(panel["title"])
        content = {"stat": stat, "timeseries": timeseries}[panel["type"]](panel, prometheus)
        if not content:
            empty.append(title)
        place = f"left: {grid['x'] * COLUMN + GAP}px; top: {grid['y'] * ROW + GAP}px"
        size = f"width: {grid['w'] * COLUMN - GAP}px; height: {grid['h'] * ROW - GAP}px"
        page.append(f'<section style="{place}; {size}"><h2>{title}</h2>{content}</section>')
    pathlib.Path(path).write_text(f'<!doctype html><meta charset="utf-8"><title>revgate</title><style>{STYLE}</style>{"".join(page)}')
    print(f"panels without data: {', '.join(empty) or 'none'}")
    return not empty


if __name__ == "__main__":
    if len(sys.argv) != 5:
        raise SystemExit(__doc__)
    sys.exit(not main(*sys.argv[1:]))
