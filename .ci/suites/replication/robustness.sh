#!/usr/bin/env bash
# Runs etcd's robustness tests against a single member and a cluster of three at the same time. Each round starts with empty
# members, injects faults, and validates linearizability, watches and reads of old revisions. See tests/etcd/robustness.
# Each round of the cluster has a network fault: a partition, a one-way cut, a delay, or limited bandwidth.
#   ROBUSTNESS_SECONDS=1800                     time after which no further round starts
#   ROBUSTNESS_RATE=120                         requests per second to each of the two stores
#   ROBUSTNESS_FAILURES=target/ci/robustness    directory that keeps the data, logs and history of failed rounds
#   ORIGINAL=1 ETCD_BINARY="$(.ci/fetch-etcd)"  runs the rounds against a real etcd
# To validate a failed round again: ~/.cache/revgate-ci/tools/bin/robustness -revalidate -dir DIRECTORY
# If the validation runs out of memory, the round is undecided. Validate it again with -memory-gib 16 and GOMEMLIMIT=14GiB.
source "$(dirname "$0")/../../lib.sh"

readonly DURATION=${ROBUSTNESS_SECONDS:-1800}
readonly RATE=${ROBUSTNESS_RATE:-120}
readonly FAILURES=${ROBUSTNESS_FAILURES:-$OUTPUT_DIR/robustness}
readonly PROGRAM="$TOOL_DIR/bin/robustness"
readonly ROUND_SECONDS_MAX=1200
readonly FAILED_ROUNDS_MAX=5

go_modules tests/etcd || skip "Go or the modules of etcd are not available here"
go_program tests/etcd ./robustness robustness

# A build may replace the binary while the suite runs.
if [ -n "$ORIGINAL" ]; then cp "$ETCD_BINARY" "$WORK/server"; else cp "$REVGATE" "$WORK/server"; fi

# keep_failure NAME ROUND DIRECTORY
keep_failure() {
    local kept
    kept="$FAILURES/$(date +%Y%m%d-%H%M%S)-$1-$2"
    mkdir -p "$FAILURES"
    mv "$3" "$kept"
    echo "FAILED: $1, round $2, kept in $kept"
    grep -E 'ERROR|fatal|^panic|^SIGQUIT' "$kept/round.log" | tail -n 5 | cut -c 1-400
}

# Runs one round. After its time limit, SIGQUIT makes the program log the stacks of all goroutines.
# run_round NAME MEMBERS ROUND
run_round() {
    local dir="$WORK/$1-$3"
    mkdir "$dir"
    no_proxy='*' NO_PROXY='*' timeout -s QUIT "$ROUND_SECONDS_MAX" "$PROGRAM" -binary "$WORK/server" ${ORIGINAL:+-original} \
        -dir "$dir" -members "$2" -round "$3" -rate "$RATE" >"$dir/result" 2>"$dir/round.log" &
    if ! wait $!; then
        keep_failure "$1" "$3" "$dir" | tee -a "$WORK/$1.results"
        return 1
    fi
    echo "ok: $1, round $3, $(cat "$dir/result")" | tee -a "$WORK/$1.results"
    rm -rf "$dir"
}

stop_jobs() {
    jobs -p | xargs -r kill 2>/dev/null || true
    wait
}

# run_rounds NAME MEMBERS
run_rounds() {
    local end=$((SECONDS + DURATION)) round=0 failures=0
    trap 'stop_jobs; exit 130' TERM
    while ((round == 0 || SECONDS < end && failures < FAILED_ROUNDS_MAX)); do
        run_round "$1" "$2" "$round" || failures=$((failures + 1))
        round=$((round + 1))
    done
}

# Prints the totals of the rounds that passed.
# print_totals NAME
print_totals() {
    awk -v name="$1" '
        /^ok: / { rounds++; for (i = 1; i <= NF; i++) if (split($i, pair, "=") == 2) sum[pair[1]] += pair[2] }
        END {
            printf "%s: %d valid rounds, %d successful and %d failed operations, %d watch events, %d faults\n",
                name, rounds, sum["operations"], sum["failed_operations"], sum["watch_events"], sum["faults"]
            count = split("crash pause maintenance partition one_way_cut delay bandwidth", kinds)
            printf "%s: faults by kind:", name
            for (i = 1; i <= count; i++) printf " %s=%d", kinds[i], sum[kinds[i] "_faults"]
            print ""
        }' "$WORK/$1.results"
}

trap 'stop_jobs; clean_up' EXIT
run_rounds single 1 &
single=$!
run_rounds cluster 3 &
wait $!
wait "$single"

print_totals single
print_totals cluster
PASSED=$(cat "$WORK"/*.results | grep -c '^ok: ' || true)
FAILED=$(cat "$WORK"/*.results | grep -c '^FAILED: ' || true)
check "the checker's calls are in the order of their revisions" go -C tests/etcd test ./robustness
finish
