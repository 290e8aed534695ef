"""Checks of the dashboard, the rules and the runbook that promtool does not make.

    check.py style                     check the format of the dashboard, and that alerts, runbook and tests match
    check.py rules                     print every query of the dashboard as a recording rule, for promtool
    check.py metrics FILE              check that FILE, the /metrics of a server, contains every metric in use
    check.py mixin FILE                list the metrics of etcd's mixin that revgate does not have
    check.py growth PROMETHEUS         wait until Prometheus has the metrics of a growing store
    check.py data PROMETHEUS SPAN      check that every query returns data, with rates over SPAN

A small parser reads the rules, so that the script needs only the standard library.
"""

import json
import pathlib
import re
import sys
import time
import urllib.parse

from kit.client import fetch_json

GRAFANA = pathlib.Path(__file__).parents[2] / "grafana"

# Metrics in the alerts and the dashboard of etcd's mixin.
MIXIN = """
etcd_server_has_leader etcd_server_leader_changes_seen_total etcd_server_proposals_failed_total
etcd_server_proposals_pending etcd_server_proposals_committed_total etcd_server_proposals_applied_total
etcd_server_quota_backend_bytes etcd_mvcc_db_total_size_in_bytes etcd_mvcc_db_total_size_in_use_in_bytes
etcd_disk_wal_fsync_duration_seconds_bucket etcd_disk_backend_commit_duration_seconds_bucket
etcd_network_client_grpc_received_bytes_total etcd_network_client_grpc_sent_bytes_total
etcd_network_peer_received_bytes_total etcd_network_peer_sent_bytes_total etcd_network_peer_sent_failures_total
etcd_network_peer_round_trip_time_seconds_bucket grpc_server_started_total grpc_server_handled_total
grpc_server_handling_seconds_bucket process_resident_memory_bytes
""".split()
# Metrics of the mixin that revgate does not have, with the reason. Alerts on them never fire.
MIXIN_ABSENT = {
    "etcd_network_peer_received_bytes_total": "one member has no peers",
    "etcd_network_peer_sent_bytes_total": "one member has no peers",
    "etcd_network_peer_sent_failures_total": "one member has no peers",
    "etcd_network_peer_round_trip_time_seconds_bucket": "one member has no peers",
}
# Metrics that Prometheus and kube-state-metrics create.
EXTERNAL_METRICS = {
    "up", "kube_cronjob_created", "kube_cronjob_status_active", "kube_cronjob_status_last_schedule_time",
    "kube_cronjob_status_last_successful_time",
}
# Metrics that only a member with TLS has.
TLS_METRICS = {"revgate_certificate_expiry_timestamp_seconds"}
# Metrics that only a member with peers or with a backup has.
CLOCK_METRICS = {"revgate_clock_lead_seconds"}
# Metrics that only the leader of several members has. known_values.py tests their panels.
LEADER_METRICS = {"revgate_follower_lag_entries"}
# Metrics that exist only while the store grows, as it does at the start of the load.
GROWTH_METRICS = {"revgate_prefix_store_full_seconds"}
# Adding these metrics up over members multiplies replicated data, or hides the trouble of one member.
UNADDABLE_METRICS = re.compile(
    r"etcd_mvcc_(db_|put|delete|txn)|etcd_debugging_mvcc_(keys|\w+_revision|db_)|etcd_server_(quota|apply|leader|proposals_(committed|applied))"
    r"|etcd_(debugging_)?disk_|revgate_(prefix|quota|(key_)?memory|history|nospace|write_stage|stage|watch_delivery|\w+_lag_(entries|seconds))"
)
# Panels that compare the selected members with the other members of their cluster.
CLUSTER_PANELS = {"Members down", "Largest lag", "Apply lag by member", "Lag by cause"}
KEYWORDS = {"and", "or", "unless", "on", "ignoring", "group_left", "group_right", "by", "without", "bool", "offset", "inf", "nan"}
VARIABLES = {"datasource", "job", "namespace", "instance"}
# Height of a screen with 1080 pixels, in units of Grafana's grid.
FIRST_SCREEN_ROWS_MAX = 22
WAIT_SECONDS_MAX = 120
POLL_SECONDS = 0.2


def metrics_named(expression):
    """Returns the names of metrics in PromQL: identifiers that are not functions, keywords or labels."""
    text = re.sub(r'"(?:[^"\\]|\\.)*"', "", expression)
    text = re.sub(r"\{[^}]*\}", " ", text)
    text = re.sub(r"\[[^\]]*\]", " ", text)
    text = re.sub(r"\b(by|without|on|ignoring|group_left|group_right)\s*\([^)]*\)", " ", text)
    found = re.findall(r"(?<![\w:.$])([a-zA-Z_:][\w:]*)(\s*\()?", text)
    return {name for name, call in found if not call and name not in KEYWORDS}


def added_over_members(expression):
    """Returns the metrics that PromQL wrongly sums or averages over members."""
    found = re.findall(r"\b(?:sum|avg)\s*(?:by\s*\(([^)]*)\)\s*)?\(\s*(?:\w+\(\s*)*(\w+)\{", expression)
    return [metric for labels, metric in found if "instance" not in labels and UNADDABLE_METRICS.match(metric)]


def rules():
    """Returns the kind, name, expression and text of each rule."""
    for path in sorted(GRAFANA.glob("*.rules.yaml")):
        for rule in re.split(r"^ {6}(?:#.*\n {6})*(?=- (?:alert|record): )", path.read_text(), flags=re.MULTILINE)[1:]:
            kind, name = re.match(r"- (alert|record): (\S+)", rule).groups()
            block = re.search(r"^ {8}expr: \|\n((?: {10}.*\n)+)", rule, re.MULTILINE)
            expression = block[1] if block else re.search(r"^ {8}expr: (.*)$", rule, re.MULTILINE)[1]
            yield kind, name, expression, rule


def dashboard():
    return json.loads((GRAFANA / "dashboard.json").read_text())


def panels():
    """Returns all panels, including those in collapsed rows."""
    for panel in dashboard()["panels"]:
        yield panel
        yield from panel.get("panels", [])


def targets():
    """Returns the panel title and the expression of each query."""
    for panel in panels():
        for target in panel.get("targets", []):
            yield panel["title"], target["expr"]


def check_dashboard():
    board = dashboard()
    yield board["uid"] == "revgate" and board["id"] is None, "the dashboard has a fixed uid and no id"
    variables = {variable["name"] for variable in board["templating"]["list"]}
    yield variables == VARIABLES, f"the dashboard has the variables {sorted(VARIABLES)}"
    first_screen = [panel for panel in board["panels"] if panel["type"] != "row"]
    yield max(panel["gridPos"]["y"] + panel["gridPos"]["h"] for panel in first_screen) <= FIRST_SCREEN_ROWS_MAX, "the first screen fits"
    yield all(panel["collapsed"] for panel in board["panels"] if panel["type"] == "row"), "rows are collapsed"
    for group in [board["panels"], *(panel["panels"] for panel in board["panels"] if panel["type"] == "row")]:
        yield from check_layout(group)
    titles = [panel["title"] for panel in panels()]
    yield len(set(titles)) == len(titles), "each title is unique"
    yield len({panel["id"] for panel in panels()}) == len(titles), "each panel id is unique"
    expressions = [expression for _, expression in targets()]
    yield len(set(expressions)) == len(expressions), "no query is shown twice"
    for panel in panels():
        if panel["type"] != "row":
            yield from check_panel(panel)


def check_layout(group):
    area = set()
    for panel in group:
        grid = panel["gridPos"]
        cells = {(x, y) for x in range(grid["x"], grid["x"] + grid["w"]) for y in range(grid["y"], grid["y"] + grid["h"])}
        yield not cells & area and max(x for x, _ in cells) < 24, f"{panel['title']}: does not overlap another panel"
        area |= cells


def check_panel(panel):
    title = panel["title"]
    yield panel.get("description", "").endswith("."), f"{title}: the description consists of sentences"
    yield bool(panel["fieldConfig"]["defaults"].get("unit")), f"{title}: has a unit"
    sources = [panel["datasource"]] + [target["datasource"] for target in panel["targets"]]
    yield all(source["uid"] == "${datasource}" for source in sources), f"{title}: uses the variable for the data source"
    for target in panel["targets"]:
        expression = target["expr"]
        selectors = re.findall(r"\{([^}]*)\}", expression)
        names = ["job", "namespace"] if title in CLUSTER_PANELS else ["job", "namespace", "instance"]
        yield "$instance" in expression and all(
            f'{name}=~"${name}"' in selector for selector in selectors for name in names
        ), f"{title}: every selector of {target['refId']} has {names}"
        rates = re.findall(r"\b(?:rate|irate)\([^\[]*\[([^\]]*)\]", expression)
        yield all(span == "$__rate_interval" for span in rates), f"{title}: the rates of {target['refId']} use $__rate_interval"


def check_sums():
    for where, expression in [*targets(), *((name, expression) for _, name, expression, _ in rules())]:
        added = added_over_members(expression)
        yield not added, f"{where}: does not add up {added} over members"


def check_rules():
    alerts = {}
    for kind, name, _, text in rules():
        if kind == "alert":
            alerts.setdefault(name, []).append(text)
    runbook = (GRAFANA / "runbook.md").read_text()
    yield re.findall(r"^## (\w+)$", runbook, re.MULTILINE) == list(alerts), "the runbook has one section for each alert, in the same order"
    missing = set(re.findall(r'"([A-Z][^"]+)"', " ".join(runbook.split()))) - {panel["title"] for panel in panels()}
    yield not missing, f"the dashboard has the panels that the runbook names: {sorted(missing)}"
    tests = (GRAFANA / "alerts.test.yaml").read_text()
    for name, texts in alerts.items():
        yield all(re.search(r"severity: (critical|warning|info)$", text, re.MULTILINE) for text in texts), f"{name}: has a severity"
        yield all(re.search(r"summary: .*\.$", text, re.MULTILINE) for text in texts), f"{name}: the summary is a sentence"
        link = f"runbook_url: grafana/runbook.md#{name.lower()}"
        yield all(link in text for text in texts), f"{name}: links to its section of the runbook"
        cases = re.findall(rf"alertname: {name}\n +exp_alerts:( \[\])?", tests)
        yield "" in cases and " []" in cases, f"{name}: tests show when it fires, and when it does not"


def check_metrics(path):
    live = set(re.findall(r"^([a-zA-Z_:][\w:]*)[ {]", pathlib.Path(path).read_text(), re.MULTILINE)) | EXTERNAL_METRICS
    recorded = {name for kind, name, _, _ in rules() if kind == "record"}
    named = {}
    for where, expression in [*targets(), *((name, expression) for _, name, expression, _ in rules())]:
        for metric in metrics_named(expression):
            named.setdefault(metric, where)
    yield len(named) > 50, f"the dashboard and the rules use more than 50 metrics: {len(named)}"
    for metric, where in sorted(named.items()):
        yield metric in live | recorded | TLS_METRICS | CLOCK_METRICS | LEADER_METRICS | GROWTH_METRICS, f"the server has {metric}, which {where} uses"
    for metric in MIXIN:
        yield metric in live or metric in MIXIN_ABSENT, f"the server has {metric}, which etcd's mixin uses"


def query_result(prometheus, query):
    url = f"{prometheus}/api/v1/query?" + urllib.parse.urlencode({"query": query})
    return fetch_json(url, seconds=WAIT_SECONDS_MAX)["data"]["result"]


def returns_data(prometheus, query, deadline):
    """Waits for the scrapes and rule evaluations that a query needs. Returns false at the deadline."""
    while not query_result(prometheus, query):
        if time.monotonic() > deadline:
            return False
        time.sleep(POLL_SECONDS)
    return True


def check_growth(prometheus):
    deadline = time.monotonic() + WAIT_SECONDS_MAX
    for metric in sorted(GROWTH_METRICS):
        yield returns_data(prometheus, f"last_over_time({metric}[30m:1s])", deadline), f"Prometheus has {metric}"


def check_data(prometheus, span):
    deadline = time.monotonic() + WAIT_SECONDS_MAX
    queries = [*targets(), *((name, name) for kind, name, _, _ in rules() if kind == "record")]
    for where, query in queries:
        if metrics_named(query) & (TLS_METRICS | LEADER_METRICS):
            continue
        query = re.sub(r"\$(job|namespace|instance)\b", ".*", query.replace("$__rate_interval", span))
        if metrics_named(query) & GROWTH_METRICS:
            query = f"last_over_time(({query})[30m:1s])"
        yield returns_data(prometheus, query, deadline), f"{where}: the query returns data: {query}"
    firing = {series["metric"]["alertname"] for series in query_result(prometheus, 'ALERTS{alertstate="firing"}')}
    yield not firing, f"no alert fires for a healthy server: {sorted(firing)}"


def report(checks):
    """Prints the checks that failed. Returns true if there are none."""
    results = list(checks)
    for passed, text in results:
        if not passed:
            print(f"failed: {text}")
    print(f"{len(results)} checks, {sum(not passed for passed, _ in results)} failed")
    return all(passed for passed, _ in results)


def main(task, *arguments):
    if task == "style":
        return report([*check_dashboard(), *check_sums(), *check_rules()])
    if task == "metrics":
        return report(check_metrics(*arguments))
    if task == "growth":
        return report(check_growth(*arguments))
    if task == "data":
        return report(check_data(*arguments))
    if task == "mixin":
        live = pathlib.Path(arguments[0]).read_text()
        for metric, reason in MIXIN_ABSENT.items():
            print(f"{metric}: {'available, remove it from MIXIN_ABSENT' if re.search(rf'^{metric}[ {{]', live, re.MULTILINE) else reason}")
        return True
    if task == "rules":
        print("groups:\n  - name: dashboard\n    rules:")
        for number, (_, expression) in enumerate(targets()):
            expression = expression.replace("$__rate_interval", "1m")
            print(f"      - record: query_{number}\n        expr: {json.dumps(expression)}")
        return True
    raise SystemExit(__doc__)


if __name__ == "__main__":
    sys.exit(not main(*sys.argv[1:]))
