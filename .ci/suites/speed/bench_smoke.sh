#!/usr/bin/env bash
# Runs the benchmark for a short time, to check that it works. Its results are meaningless: the client is a debug build, which
# saves another release build.
source "$(dirname "$0")/../../lib.sh"

benchmark=(.ci/cargo bench --locked --profile dev --bench gateway -- --quick --revgate "$REVGATE" --dir "$WORK/data")
etcd=$(.ci/fetch-etcd) || skip "etcd is not available here"

# True if each pattern matches a line of the page.
# page_has DIR PATTERN...
page_has() {
    local pattern
    for pattern in "${@:2}"; do
        grep -Eq "$pattern" "$1/BENCHMARKS.md" || { echo "no line matches $pattern"; return 1; }
    done
}

# True if the report contains the machine, all sections, all rows with a value for both servers, and all plots.
report_is_complete() {
    local row plot
    page_has "$WORK/all" '^- processor: ' '^### One member over HTTP$' '^### One member over gRPC$' '^### Large stores$' \
        '^### Three members$' '^### Baselines$' '^\| axum route' '^\| sync loop' || return 1
    for row in put-1 put-64 put-512 compare-and-put get get-serializable mixed fan-out grpc memory restart list page \
        compaction defragment cluster cluster-snapshot grpc-k8s grpc-k8s-tls; do
        page_has "$WORK/all" "^\| $row +\|[^|]+(\| [0-9][0-9.,]* +){2}\|" || return 1
    done
    for plot in throughput latency; do
        grep -q '</svg>' "$WORK/all/plots/$plot.svg" || { echo "$plot.svg is missing"; return 1; }
    done
}

# True if a failed row fails the command, and the other rows go to a separate page that says so.
failure_is_reported() {
    if "${benchmark[@]}" --alone --out "$WORK/failed" --grpc-tool /bin/false grpc get >"$WORK/failed.log" 2>&1; then return 1; fi
    [ ! -e "$WORK/failed" ] && page_has "$WORK/data/incomplete" 'Incomplete run.*failed to measure grpc' '^\| get '
}

# True if the comparison with other stores has a figure for each store in each of its rows, and the counts of work.
peers_are_compared() {
    benches/run peers "$REVGATE" --other "$REVGATE" --work --rounds 1 --seconds 1 | tee "$WORK/peers.md" &&
        [ "$(grep -cE '^\|[^|]*\| [a-z][a-z ]* \| [0-9]' "$WORK/peers.md")" -eq 33 ]
}

# True if each row of the path of Kubernetes has a figure for both servers, and a ratio.
kubernetes_path_is_compared() {
    benches/run kubernetes_path "$REVGATE" --etcd "$etcd" --rounds 1 --seconds 1 --gigabytes 0.2 | tee "$WORK/path.md" &&
        [ "$(grep -cE '^\| `[a-z-]+` \|[^|]+(\| [0-9][0-9.,]* ){3}\|$' "$WORK/path.md")" -eq 14 ]
}

# The model of a volume needs root.
if [ "$EUID" -eq 0 ] && [ -e /dev/fuse ]; then check "the path of Kubernetes is compared" kubernetes_path_is_compared; fi
check "other stores are compared" peers_are_compared
check "the benchmark writes a report" "${benchmark[@]}" --etcd "$etcd" --older "$REVGATE" --out "$WORK/all"
check "the report is complete" report_is_complete
check "the report has limits and the older build" page_has "$WORK/all" '\| limit +\| to older ' \
    '^\| grpc-k8s-tls .*\| 1 +(\| [0-9][0-9.,]* +){2}\| - +\|$'
check "measurements outside the report work" "${benchmark[@]}" --against "$REVGATE" --out "$WORK/builds" get lists idle stalled replays
check "two builds are compared" page_has "$WORK/builds" '\| revgate +\| other +\| ratio +\| spread'
check "watches of /kv are measured" "${benchmark[@]}" --against "$REVGATE" --kv-watches --out "$WORK/kv" fan-out idle
check "a failed row is reported" failure_is_reported
finish
