# Functions for the suites: start a server, run tests, count checks. Suites source this file.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
source .ci/tools.sh

REVGATE=${REVGATE:-$PWD/target/release/revgate}
# For runs against a real etcd, see tests/clients/etcd-as-revgate: ORIGINAL=1 skips features that etcd does not have.
# Versions before 3.6 need READY_PATH=/health.
ORIGINAL=${ORIGINAL:-}
READY_PATH=${READY_PATH:-/readyz}
PYTEST_SECONDS_MAX=1200
WORK=$(mktemp -d)
SERVER_LOG=$WORK/server.log
SERVER_PID=
PASSED=0
FAILED=0
SKIPPED=0
# The arguments after `--` of `.ci/run`, which select tests.
mapfile -t ARGUMENTS < <(printf %s "${REVGATE_CI_ARGUMENTS:-}")

# The Python tests import the package `kit`, and the modules that read the manual.
export PYTHONPATH="$PWD/tests:$PWD/tests/docs" PYTHONDONTWRITEBYTECODE=1

# The chart's default tag, which is the version of the program.
IMAGE_TAG=$(sed -n '/^version = /{s/.*"\(.*\)"/\1/p;q}' Cargo.toml)
export IMAGE_TAG

export LAST_RELEASE=8086ecc

# Builds TOOL_DIR/bin/revgate-COMMIT from the history of the repository, unless it exists.
# build_release COMMIT
build_release() {
    local program="$TOOL_DIR/bin/revgate-$1"
    git cat-file -e "$1" || skip "the history lacks the release $1: run \`git fetch --unshallow\`"
    {
        flock 9
        [ ! -x "$program" ] || return 0
        mkdir "$WORK/$1"
        # With current file times, cargo does not mistake the build of another release for this one.
        git archive "$1" | tar -xm -C "$WORK/$1"
        CARGO_PROFILE_DEV_DEBUG=0 CARGO_INCREMENTAL=0 cargo build --locked --manifest-path "$WORK/$1/Cargo.toml" --target-dir "$WORK/target"
        cp "$WORK/target/debug/revgate" "$program.new"
        mv "$program.new" "$program"
    } 9>"$TOOL_DIR/locks/release-$1"
}

clean_up() {
    stop_revgate || true
    rm -rf "$WORK"
}
trap clean_up EXIT
# The runner and `timeout` each send the signal, and the second one would end the clean-up.
trap 'trap "" INT TERM; exit 130' INT TERM

# Starts revgate on a free port, and waits until it is ready. Sets PORT.
# start_revgate DATA_DIR FLAGS...
start_revgate() { start_member "$REVGATE" serve --data-dir "$1" --listen-client-urls http://127.0.0.1:0 "${@:2}"; }

# Like start_revgate, with a complete command line. The member must print its URL.
start_member() {
    : >"$SERVER_LOG" # The loop below can run before the server has opened the file.
    "$@" >"$SERVER_LOG" 2>&1 &
    SERVER_PID=$!
    local tries
    for tries in $(seq 600); do
        PORT=$(sed -nE 's|.*http://127\.0\.0\.1:([1-9][0-9]*).*|\1|p' "$SERVER_LOG" | sed -n 1p)
        if [ -n "$PORT" ] && curl -fsS "http://127.0.0.1:$PORT$READY_PATH" >/dev/null 2>&1; then return 0; fi
        if ! kill -0 "$SERVER_PID" 2>/dev/null; then break; fi
        sleep 0.1
    done
    echo "the member is not ready after $tries tries:"
    cat "$SERVER_LOG"
    return 1
}

# Stops revgate with SIGTERM. Fails if its exit code is not 0.
stop_revgate() {
    [ -n "$SERVER_PID" ] || return 0
    local pid=$SERVER_PID
    SERVER_PID=
    kill -TERM "$pid" 2>/dev/null || true
    wait "$pid" || [ -n "$ORIGINAL" ] # etcd dies from the signal, so its exit code is not 0.
}

# Simulates a crash.
kill_revgate() {
    kill -KILL "$SERVER_PID"
    wait "$SERVER_PID" 2>/dev/null || true
    SERVER_PID=
}

# Returns true if the input matches a pattern. Unlike `grep -q`, it reads all input, so the writer gets no SIGPIPE.
contains() { grep "$@" >/dev/null; }

# Counts a failure.
fail() {
    echo "FAILED: $*"
    FAILED=$((FAILED + 1))
}

# Reports that a part of a suite cannot run here, because a program of others or a privilege is missing. This is a failure,
# unless the caller allows skips. Never use it for our own code that does not compile.
skipped() {
    if [ "${REVGATE_ALLOW_SKIPS:-}" = 1 ]; then
        echo "skipped: $*"
        SKIPPED=$((SKIPPED + 1))
    else
        fail "$*. Provide what is missing, or set REVGATE_ALLOW_SKIPS=1 to continue without these tests."
    fi
}

# Prints the command that repeats a failure. `.ci/run` lists these commands at its end.
# print_repeat VARIABLE=VALUE...
print_repeat() { echo "repeat: ${*:+$* }.ci/run $(basename "$0" .sh)${REVGATE_CI_LONG:+:long}"; }

# Like print_repeat, for one test of the suite.
# print_repeat_of ARGUMENTS VARIABLE=VALUE...
print_repeat_of() { echo "$(print_repeat "${@:2}") -- $1"; }

# Returns true if the caller of `.ci/run` has selected tests.
has_arguments() { [ "${#ARGUMENTS[@]}" -gt 0 ]; }

# Prints the value for the form of the suite that runs.
# short_or_long SHORT LONG
short_or_long() { if [ -n "${REVGATE_CI_LONG:-}" ]; then echo "$2"; else echo "$1"; fi; }

# Marks the end of the installations and builds of a suite. `.ci/run` runs all suites up to here before it starts any
# test, so that no test competes with a compiler.
end_of_setup() {
    if [ -n "${REVGATE_CI_SETUP:-}" ]; then
        echo "0 passed, $FAILED failed, 0 skipped"
        exit
    fi
}

# Ends a suite that cannot run here.
# skip REASON
skip() {
    skipped "$(basename "$0" .sh): $1"
    finish
    exit
}

# Runs a command as one check.
check() {
    local name=$1
    shift
    if "$@"; then
        echo "ok: $name"
        PASSED=$((PASSED + 1))
    else
        fail "$name"
    fi
}

# Prints the result. Must be the last command of a suite, because it sets the exit code of the suite.
finish() {
    if [ "$((PASSED + FAILED + SKIPPED))" -eq 0 ]; then fail "the suite checked nothing"; fi
    echo "$PASSED passed, $FAILED failed, $SKIPPED skipped"
    [ "$FAILED" -eq 0 ]
}

# Runs a command in a separate network with only a loopback interface, so that its fixed ports are free. Uses the normal network
# if the system does not allow this.
isolated() {
    if unshare --net ip link set lo up 2>/dev/null; then
        unshare --net bash -c 'ip link set lo up && exec "$@"' bash "$@"
    else
        "$@"
    fi
}

# Runs a command that prints the results of `cargo test`, and counts the tests. Fewer than TESTS_MIN results are a failure,
# because a filter that matches no test succeeds. Tests that do not apply to the server write their names to the file
# REVGATE_TEST_OMITTED, and are not counted. COMMAND ends with arguments for the test harness, which also gets ARGUMENTS.
# run_cargo_tests TESTS_MIN COMMAND...
run_cargo_tests() {
    local tests_min=$1 status=0 ok bad omitted name
    shift
    if has_arguments; then tests_min=0; fi
    : >"$WORK/omitted"
    REVGATE_TEST_OMITTED="$WORK/omitted" "$@" "${ARGUMENTS[@]}" 2>&1 | tee "$WORK/cargo.log" || status=$?
    read -r ok bad < <(awk '/^test result:/ { ok += $4; bad += $6 } END { print ok + 0, bad + 0 }' "$WORK/cargo.log")
    while read -r name; do
        print_repeat_of "--exact $name"
    done < <(sed -nE 's/^test ([^ ]+) .*\.\.\. FAILED$/\1/p; /^failures:$/,/^$/s/^    ([^ ]+)$/\1/p' "$WORK/cargo.log" | grep :: | sort -u)
    omitted=$(sort -u "$WORK/omitted" | wc -l)
    if [ "$omitted" -gt 0 ]; then echo "not counted: $omitted tests that do not apply to this server"; fi
    ok=$((ok - omitted))
    PASSED=$((PASSED + ok))
    FAILED=$((FAILED + bad))
    if [ "$bad" -eq 0 ] && [ "$status" -ne 0 ]; then
        fail "the tests ended with exit code $status"
    elif [ "$((ok + bad))" -lt "$tests_min" ]; then
        fail "expected at least $tests_min tests, found $((ok + bad))"
    fi
}

# Runs pytest with the server at PORT, and counts its tests. TESTS is the expected number of tests: any other number
# counts as one failure. Skipped tests count as failed, except against etcd. pytest also gets ARGUMENTS.
# run_pytest TESTS PYTEST_ARGUMENTS...
run_pytest() {
    local tests=$1 status=0 report="$WORK/report.xml" ok bad name
    shift
    rm -f "$report"
    REVGATE_ENDPOINT="http://127.0.0.1:$PORT" ORIGINAL="$ORIGINAL" PYTHONWARNINGS=ignore \
        timeout "$PYTEST_SECONDS_MAX" "$PYTHON" -m pytest -q -p no:cacheprovider --junit-xml "$report" "$@" "${ARGUMENTS[@]}" |
        tee "$WORK/pytest.log" || status=$?
    while read -r name; do
        print_repeat_of "-k $name"
    done < <(sed -nE 's/^(FAILED|ERROR) [^ []*::(\w+).*/\2/p' "$WORK/pytest.log" | sort -u)
    if [ ! -e "$report" ]; then
        echo "pytest ended without a report; its time limit is $PYTEST_SECONDS_MAX s"
        echo '<testsuite tests="0" errors="0" failures="0" skipped="0"/>' >"$report"
    fi
    read -r ok bad < <("$PYTHON" - "$report" "$ORIGINAL" <<'PY'
import sys
import xml.etree.ElementTree as tree
suites = list(tree.parse(sys.argv[1]).iter("testsuite"))
names = ["tests", "errors", "failures"] + ([] if sys.argv[2] else ["skipped"])
total, *bad = (sum(int(suite.get(name)) for suite in suites) for name in names)
print(total - sum(bad), sum(bad))
PY
    )
    if ! has_arguments && [ "$((ok + bad))" -ne "$tests" ]; then
        echo "expected $tests tests, found $((ok + bad))"
        bad=$((bad + 1))
    fi
    PASSED=$((PASSED + ok))
    FAILED=$((FAILED + bad))
    if [ "$bad" -eq 0 ] && [ "$status" -ne 0 ]; then fail "pytest ended with exit code $status"; fi
}

# Runs scenarios that start their own servers. pytest also gets ARGUMENTS. ASSIGNMENTS are the variables that the command to repeat
# a failure needs.
# run_scenarios ASSIGNMENTS PYTEST_ARGUMENTS...
run_scenarios() {
    "$PYTHON" -m pytest -q -p no:warnings --assert plain --max-worker-restart 0 --tb short --show-capture no -rN --durations 3 \
        --repeat="$(print_repeat_of "-k {}" "$1")" "${@:2}" "${ARGUMENTS[@]}"
}
