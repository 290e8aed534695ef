# Functions for the suites: start a server, install tools, count checks. Suites source this file.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

REVGATE=${REVGATE:-$PWD/target/release/revgate}
# For runs against a real etcd, see tests/clients/etcd-as-revgate: ORIGINAL=1 skips features that etcd does not have.
# Versions before 3.6 need READY_PATH=/health.
ORIGINAL=${ORIGINAL:-}
READY_PATH=${READY_PATH:-/readyz}
PYTEST_SECONDS_MAX=400
WORK=$(mktemp -d)
SERVER_PID=
PASSED=0
FAILED=0

clean_up() {
    stop_revgate || true
    rm -rf "$WORK"
}
trap clean_up EXIT
trap 'exit 130' INT TERM

# Starts revgate on a free port, and waits until it is ready. Sets PORT.
# start_revgate DATA_DIR FLAGS...
start_revgate() {
    local log="$WORK/server.log" data="$1"
    shift
    : >"$log" # The loop below can run before the server has opened the file.
    "$REVGATE" serve --data-dir "$data" --listen-client-urls http://127.0.0.1:0 "$@" >"$log" 2>&1 &
    SERVER_PID=$!
    local tries
    for tries in $(seq 600); do
        PORT=$(sed -nE 's|.*http://127\.0\.0\.1:([1-9][0-9]*).*|\1|p' "$log" | sed -n 1p)
        if [ -n "$PORT" ] && curl -fsS "http://127.0.0.1:$PORT$READY_PATH" >/dev/null 2>&1; then return 0; fi
        if ! kill -0 "$SERVER_PID" 2>/dev/null; then break; fi
        sleep 0.1
    done
    echo "revgate is not ready after $tries tries:"
    cat "$log"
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

# Returns true if the input matches a pattern. Unlike `grep -q`, it reads all input, so the writer gets no SIGPIPE.
contains() { grep "$@" >/dev/null; }

# Reports that a part of a suite cannot run here.
skipped() { echo "skipped: $*"; }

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
        echo "FAILED: $name"
        FAILED=$((FAILED + 1))
    fi
}

# Prints the result. Must be the last command of a suite, because it sets the exit code of the suite.
finish() {
    echo "$PASSED passed, $FAILED failed"
    [ "$FAILED" -eq 0 ]
}

# Returns true if a command is available, if necessary after installing the given Debian packages.
# have COMMAND PACKAGES...
have() {
    if command -v "$1" >/dev/null; then return 0; fi
    { apt-get update -q && apt-get install -q -y --no-install-recommends "${@:2}"; } >/dev/null 2>&1 || true
    command -v "$1" >/dev/null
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

# Builds target/ci/bin/NAME, a tool of etcd, if it is missing.
# etcd_tool NAME
etcd_tool() {
    local tool="$PWD/target/ci/bin/$1"
    [ -x "$tool" ] || (cd tests/interop/etcd && nice go build -trimpath -o "$tool" "go.etcd.io/etcd/$1/v3")
}

# Creates a Python environment below target/, or updates it, and installs packages. Sets PYTHON.
# python_environment NAME PIP_ARGUMENTS...
python_environment() {
    local dir="$PWD/target/ci/python-$1"
    shift
    have python3 python3 || return 1
    if [ ! -x "$dir/bin/python" ] && ! python3 -m venv "$dir" >/dev/null 2>&1; then
        rm -rf "$dir"
        { apt-get update -q && apt-get install -q -y --no-install-recommends python3-venv; } >/dev/null 2>&1 || return 1
        python3 -m venv "$dir" || return 1
    fi
    PYTHON="$dir/bin/python"
    "$PYTHON" -m pip install --quiet --disable-pip-version-check "$@"
}

# Runs pytest with the server at PORT, and counts its tests. TESTS is the expected number of tests: any other number
# counts as one failure. Skipped tests count as failed, except against etcd.
# run_pytest TESTS PYTEST_ARGUMENTS...
run_pytest() {
    local tests=$1 status=0 report="$WORK/report.xml" ok bad
    shift
    REVGATE_ENDPOINT="http://127.0.0.1:$PORT" ORIGINAL="$ORIGINAL" PYTHONDONTWRITEBYTECODE=1 PYTHONWARNINGS=ignore \
        timeout "$PYTEST_SECONDS_MAX" "$PYTHON" -m pytest -q -p no:cacheprovider --junit-xml "$report" "$@" || status=$?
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
    if [ "$((ok + bad))" -ne "$tests" ]; then
        echo "expected $tests tests, found $((ok + bad))"
        bad=$((bad + 1))
    fi
    PASSED=$((PASSED + ok))
    FAILED=$((FAILED + bad))
    check "pytest succeeds" test "$status" -eq 0
}
