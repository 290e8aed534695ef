"""Compares metrics in Prometheus with the status of the server, and with the requests that load.py has sent.

    figures.py PROMETHEUS SERVER LOAD      two addresses, and the file with the output of load.py

The server must be idle, and must have received no other requests.
"""

import json
import pathlib
import sys
import time
import urllib.parse

from kit.client import fetch_json

SETTLED_SECONDS_MAX = 120
LOOK_PAUSE_SECONDS = 0.2
FIRST_BUCKET_SECONDS = 0.001


def ask(prometheus, query):
    """Returns the value of a query, or NaN."""
    url = f"{prometheus}/api/v1/query?" + urllib.parse.urlencode({"query": query})
    result = fetch_json(url, seconds=SETTLED_SECONDS_MAX)["data"]["result"]
    return float(result[0]["value"][1]) if result else float("nan")


def status(server):
    return fetch_json(f"{server}/v3/maintenance/status", "POST", {}, seconds=SETTLED_SECONDS_MAX)


def matching_values(prometheus, server):
    """Returns the value of each metric, and that of the server."""
    account = status(server)
    same = {
        "etcd_mvcc_db_total_size_in_bytes": "dbSize",
        "etcd_mvcc_db_total_size_in_use_in_bytes": "dbSizeInUse",
        "etcd_server_proposals_committed_total": "raftIndex",
        "etcd_server_proposals_applied_total": "raftAppliedIndex",
    }
    return {metric: (ask(prometheus, metric), float(account[field])) for metric, field in same.items()}


def checks(prometheus, server, load):
    for metric, (scraped, actual) in matching_values(prometheus, server).items():
        yield scraped == actual, f"{metric} is {scraped:.0f} in Prometheus and {actual:.0f} in the status"
    lag = ask(prometheus, "revgate_apply_lag_entries")
    yield lag == 0, f"the idle server has applied all entries: {lag:.0f} left"
    worst = ask(prometheus, "max_over_time(revgate_apply_lag_entries[5m])")
    pending = ask(prometheus, "max_over_time(etcd_server_proposals_pending[5m])")
    yield worst <= 100 and pending <= 100, f"the server kept up with the load: at most {worst:.0f} entries not applied, {pending:.0f} proposals pending"
    puts = ask(prometheus, "etcd_mvcc_put_total")
    yield puts == load["puts"], f"{puts:.0f} puts applied, {load['puts']} sent"
    for method, path in {"Put": "/v3/kv/put", "Range": "/v3/kv/range", "Txn": "/v3/kv/txn"}.items():
        handled = ask(prometheus, f'sum(grpc_server_handled_total{{grpc_method="{method}"}})')
        yield handled == load["calls"][path], f"{handled:.0f} {method} requests counted, {load['calls'][path]} sent"
    syncs = ask(prometheus, "etcd_disk_wal_fsync_duration_seconds_count")
    entries = ask(prometheus, "etcd_server_proposals_committed_total")
    # Each put of one writer needs its own sync. An entry needs at most one, but new segments and elections need more.
    least, most = load["puts_of_one_writer"], 2 * entries + 100
    yield least <= syncs <= most, f"{syncs:.0f} syncs of the log, expected {least} to {most:.0f}"
    mean = ask(prometheus, "etcd_disk_wal_fsync_duration_seconds_sum / etcd_disk_wal_fsync_duration_seconds_count")
    yield mean > 0, f"the mean duration of a sync is {mean:.6f} s"
    # A put lasts longer than its sync on any machine. The bounds of the buckets double.
    median = load["put_seconds_median"]
    fastest = ask(prometheus, f"histogram_quantile({least // 2 / max(syncs, 1)}, etcd_disk_wal_fsync_duration_seconds_bucket)")
    yield fastest <= max(2 * median, FIRST_BUCKET_SECONDS), f"{least // 2} syncs took up to {fastest:.6f} s, the median put {median:.6f} s"


def settled_checks(prometheus, server, load):
    """Waits until Prometheus has scraped the final values. Returns the results of the checks."""
    deadline = time.monotonic() + SETTLED_SECONDS_MAX
    while True:
        results = list(checks(prometheus, server, load))
        if all(holds for holds, _ in results) or time.monotonic() > deadline:
            return results
        time.sleep(LOOK_PAUSE_SECONDS)


def main(prometheus, server, load):
    passed = True
    for holds, text in settled_checks(prometheus, server, json.loads(pathlib.Path(load).read_text())):
        print(f"{'ok' if holds else 'failed'}: {text}")
        passed &= holds
    return passed


if __name__ == "__main__":
    if len(sys.argv) != 4:
        raise SystemExit(__doc__)
    sys.exit(not main(*sys.argv[1:]))
