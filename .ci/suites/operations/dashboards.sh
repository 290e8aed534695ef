#!/usr/bin/env bash
# Tests the files in grafana/ with promtool, and with a Prometheus that scrapes a server under load. Another Prometheus
# compares panels with known values, on one and on three members. The long form keeps up the load for two minutes, and
# draws the first screen of the dashboard: target/ci/pictures/dashboard.png. It then repeats the checks with Prometheus 3.
source "$(dirname "$0")/../../lib.sh"

# Warnings of promtool about names that etcd has chosen.
readonly ETCD_NAMES='^(etcd_[a-z_]+_total non-counter metrics should not have "_total" suffix|etcd_(server_health|network_snapshot_send)_(failures|success) counter metrics should have "_total" suffix|etcd_debugging_[a-z_]+_milliseconds use base unit "seconds" instead of "milliseconds")$'
readonly LOAD_SECONDS=120
# Rates need this long to become steady.
readonly RATE_SECONDS=20
# The Go module of Prometheus 3.16.0.
readonly PROMETHEUS_3_MODULE=v0.316.0
readonly PROMETHEUS_3="$TOOL_DIR/prometheus-$PROMETHEUS_3_MODULE"

# Debian 12 and conda-forge have only Prometheus 2. The tag omits service discovery, which shortens the build.
build_prometheus_3() {
    local packages=(github.com/prometheus/prometheus/cmd/{prometheus,promtool})
    [ ! -x "$PROMETHEUS_3/bin/prometheus" ] || [ ! -x "$PROMETHEUS_3/bin/promtool" ] || return 0
    mkdir -p "$PROMETHEUS_3" && echo "module newer" >"$PROMETHEUS_3/go.mod" && have go golang-go &&
        go -C "$PROMETHEUS_3" get "${packages[@]/%/@$PROMETHEUS_3_MODULE}" &&
        go -C "$PROMETHEUS_3" build -tags remove_all_sd -o bin/ "${packages[@]}"
}

have curl curl && have cc gcc && test_environment ||
    skip "curl, a C compiler, Python or PyYAML is not available here"
have promtool prometheus || skipped "dashboards: promtool is not available here, so the rules were not tested"
if [ -n "${REVGATE_CI_LONG:-}" ]; then
    have chromium chromium && debian_packages fonts-inter || skipped "the picture of the dashboard: chromium or its font is not available here"
    build_prometheus_3 || skipped "dashboards: Prometheus 3 is not available here"
fi
end_of_setup

readonly CHECK="python3 tests/dashboards/check.py"
readonly MANUAL_CONFIG=("$PYTHON" tests/dashboards/manual_config.py)

# Creates load while a command runs. Then waits until the server has noticed that the watches are closed, and has measured the quota.
# load COMMAND...
load() {
    local tries
    python3 tests/dashboards/load.py "http://127.0.0.1:$PORT" "$@" >"$WORK/load" || return 1
    curl -sS "http://127.0.0.1:$PORT/health" >/dev/null
    for tries in $(seq 1200); do
        curl -sS "http://127.0.0.1:$PORT/metrics" >"$WORK/metrics"
        grep -q '^etcd_debugging_mvcc_watch_stream_total 0' "$WORK/metrics" &&
            grep -q '^revgate_prefix_quota_used_ratio' "$WORK/metrics" &&
            grep -q '^revgate_watch_disconnects_total' "$WORK/metrics" && return
        sleep 0.1
    done
    echo "watches are still open, or the quota has no metric, after $tries tries"
    return 1
}

# Both forms run all tests. The long form loads all rules for each of them.
test_alerts() {
    if [ -n "${REVGATE_CI_LONG:-}" ]; then
        promtool test rules grafana/alerts.test.yaml
    else
        "$PYTHON" -B tests/dashboards/split_alert_tests.py "$WORK" && GOGC=400 promtool test rules "$WORK"/*.test.yaml
    fi
}

# The remarks on etcd's names make promtool fail in any case, so its exit code says nothing. A remark on a faulty metric at
# the end of the input proves that it has read everything.
# follows_conventions FILE REQUIRED_METRIC
follows_conventions() {
    grep -q "^$2" "$1" || { echo "$1 lacks $2" && return 1; }
    printf '# HELP planted A faulty name.\n# TYPE planted counter\nplanted 1\n' | cat "$1" - | promtool check metrics >"$WORK/warnings" 2>&1 || true
    echo "ignored $(grep -cE "$ETCD_NAMES" "$WORK/warnings") warnings about names of etcd"
    grep -vE "$ETCD_NAMES" "$WORK/warnings" | diff <(echo 'planted counter metrics should have "_total" suffix') -
}

COMPARISON_PID=
# The comparison mostly waits for scrapes, so it runs beside the other checks.
start_comparison() {
    rm -rf "$WORK/known" && mkdir "$WORK/known"
    python3 tests/dashboards/known_values.py "$REVGATE" "$WORK/known" >"$WORK/known.log" 2>&1 &
    COMPARISON_PID=$!
}

finish_comparison() {
    local status=0
    wait "$COMPARISON_PID" || status=$?
    COMPARISON_PID=
    cat "$WORK/known.log"
    return "$status"
}

stop_comparison() {
    [ -n "$COMPARISON_PID" ] || return 0
    kill -TERM "$COMPARISON_PID" 2>/dev/null || true
    finish_comparison || true
}

PROMETHEUS_PID=
stop_prometheus() {
    [ -n "$PROMETHEUS_PID" ] || return 0
    kill -TERM "$PROMETHEUS_PID" 2>/dev/null || true
    wait "$PROMETHEUS_PID" || true
    PROMETHEUS_PID=
}
trap 'stop_comparison; stop_prometheus; clean_up' EXIT

# Starts Prometheus with the configuration of the manual. Sets PROMETHEUS.
start_prometheus() {
    local port
    port=$(tests/free-port)
    PROMETHEUS="http://127.0.0.1:$port"
    "${MANUAL_CONFIG[@]}" print "127.0.0.1:$PORT" >"$WORK/prometheus.yml"
    prometheus --config.file="$WORK/prometheus.yml" --storage.tsdb.path="$WORK/prometheus" --log.level=warn \
        --web.listen-address="127.0.0.1:$port" >"$WORK/prometheus.log" 2>&1 &
    PROMETHEUS_PID=$!
}

wait_for_scrape() {
    local tries
    for tries in $(seq 1200); do
        if curl -sS "$PROMETHEUS/api/v1/query?query=up" 2>/dev/null | contains '"1"\]'; then return; fi
        sleep 0.1
    done
    echo "Prometheus has not scraped the server after $tries tries:"
    cat "$WORK/prometheus.log"
    return 1
}

# Draws the dashboard for the period of steady load.
# draw LOAD_START
draw() {
    local pictures="$OUTPUT_DIR/pictures"
    mkdir -p "$pictures"
    python3 tests/dashboards/render.py "$PROMETHEUS" $(($1 + RATE_SECONDS)) $(($1 + LOAD_SECONDS - 2)) "$WORK/dashboard.html" || return 1
    command -v chromium >/dev/null || return 0
    rm -f "$pictures/dashboard.png"
    chromium --headless --no-sandbox --disable-gpu --hide-scrollbars --force-device-scale-factor=1.25 --window-size=1448,806 \
        --screenshot="$pictures/dashboard.png" "$WORK/dashboard.html" 2>"$WORK/chromium.log" || true
    [ -s "$pictures/dashboard.png" ] || { cat "$WORK/chromium.log" && return 1; }
}

# Runs the checks that need the prometheus and the promtool in PATH. The comparison must be running.
test_with_prometheus() {
    check "promtool accepts the rules" promtool check rules grafana/recording.rules.yaml grafana/alerts.rules.yaml
    check "the metrics follow the conventions of Prometheus" follows_conventions "$WORK/metrics" revgate_prefix_quota_used_ratio
    $CHECK rules >"$WORK/dashboard.rules.yaml"
    check "promtool accepts the queries of the dashboard" promtool check rules "$WORK/dashboard.rules.yaml"
    stop_revgate
    rm -rf "$WORK"/{scraped,backup,prometheus}
    start_revgate "$WORK/scraped" --compact-before-full --backup-url "file://$WORK/backup"
    start_prometheus
    # Prometheus needs several seconds to discover its target, so these tests run in the meantime.
    check "alerts fire when they should" test_alerts
    check "Prometheus scrapes the server" wait_for_scrape
    if [ -n "${REVGATE_CI_LONG:-}" ]; then
        load_start=$(date +%s)
        check "the server handles $LOAD_SECONDS s of load" load sleep "$LOAD_SECONDS"
        check "all queries return data, and no alert fires" $CHECK data "$PROMETHEUS" "${RATE_SECONDS}s"
        check "the first screen of the dashboard can be drawn" draw "$load_start"
    else
        check "the server reports its growth under load" load $CHECK growth "$PROMETHEUS"
        check "all queries return data, and no alert fires" $CHECK data "$PROMETHEUS" 30m
    fi
    check "the configuration of the manual fills the panels with rates" "${MANUAL_CONFIG[@]}" rates "$PROMETHEUS"
    check "the metrics match the load and the status of the server" \
        python3 tests/dashboards/figures.py "$PROMETHEUS" "http://127.0.0.1:$PORT" "$WORK/load"
    stop_prometheus
    check "the panels show known values on one and on three members" finish_comparison
    check "the basic metrics follow the conventions" follows_conventions "$WORK/known/one-kv-0.metrics" revgate_build_info
    for member in 0 1 2; do
        check "the extensive metrics of cluster member $member follow the conventions" \
            follows_conventions "$WORK/known/three-kv-$member.metrics" grpc_server_handling_seconds
    done
}

if command -v promtool >/dev/null; then start_comparison; fi
check "dashboard, rules and runbook match" $CHECK style
# Some metrics exist only with --compact-before-full.
start_revgate "$WORK/data" --compact-before-full
check "the server handles a short load" load true
check "the server has all metrics in use" $CHECK metrics "$WORK/metrics"
echo "metrics of etcd's mixin that revgate does not have:"
$CHECK mixin "$WORK/metrics"
if command -v promtool >/dev/null; then
    test_with_prometheus
fi
if [ -n "${REVGATE_CI_LONG:-}" ] && [ -x "$PROMETHEUS_3/bin/promtool" ]; then
    # The short form is enough for the second version.
    PATH="$PROMETHEUS_3/bin:$PATH" REVGATE_CI_LONG=
    echo "the following checks use Prometheus 3"
    start_comparison
    test_with_prometheus
fi
check "revgate stops without an error" stop_revgate
finish
