#!/usr/bin/env bash
# Runs the programs in examples/ against a server, and checks what they print.
source "$(dirname "$0")/../../lib.sh"

have curl curl && have jq jq && test_environment || skip "curl, jq or the Python packages are not available here"
has_election=
if go_modules examples/election; then
    go_program examples/election . election
    has_election=1
fi
have javac default-jdk-headless || true
end_of_setup
PATH="$(dirname "$PYTHON"):$PATH" PYTHONPATH+=":$PWD/clients/python"
set -m # Starts each example in its own process group.
# Restores the default action of SIGINT. If this suite was started with SIGINT ignored, the examples would inherit that,
# and would not react to Ctrl+C.
readonly INTERRUPTIBLE=(env --default-signal=INT)

# Retries a command until it succeeds, for up to 30 s.
eventually() {
    local tries
    for tries in $(seq 300); do
        if "$@"; then return 0; fi
        sleep 0.1
    done
    echo "gave up after $tries tries: $*"
    return 1
}
prints() { eventually grep -qsxF "$2" "$WORK/$1"; }
put() {
    local pair
    pair=$(jq -nc --arg key "$1" --arg value "$2" '{key: ($key | @base64), value: ($value | @base64)}')
    curl -fsS -d "$pair" "$REVGATE_ENDPOINT/v3/kv/put" >/dev/null
}
# Presses Ctrl+C, and expects exit code 0.
interrupt() {
    kill -INT -- "-$1"
    wait "$1"
}

start_revgate "$WORK/data"
export REVGATE_ENDPOINT="http://127.0.0.1:$PORT"

# The first job runs until the second one waits for the lock. Both write to one file, which shows their order.
lock_shared() {
    local first second status=0
    mkfifo "$WORK/gate"
    examples/lock.sh job sh -c "echo first begins; read -r _ <'$WORK/gate'; echo first ends" >>"$WORK/lock" &
    first=$!
    prints lock "first begins" || return 1
    examples/lock.sh job echo second >>"$WORK/lock" &
    second=$!
    eventually two_wait || return 1
    echo >"$WORK/gate"
    wait "$first" || status=1
    wait "$second" || status=1
    cat "$WORK/lock"
    [ "$status" -eq 0 ] && [ "$(tr '\n' , <"$WORK/lock")" = "first begins,first ends,second," ]
}
# True if two clients hold the lock `job` or wait for it. The range is `job/` to `job0`.
two_wait() {
    curl -fsS -d '{"key":"am9iLw==","range_end":"am9iMA==","count_only":true}' "$REVGATE_ENDPOINT/v3/kv/range" | contains '"count":"2"'
}
check "lock.sh runs one job at a time" lock_shared
check "lock.sh returns the exit code of the command" test "$(examples/lock.sh job sh -c 'exit 7' || echo $?)" = 7

listed() { [ "$(python3 examples/registry.py list web)" = "$1" ]; }
"${INTERRUPTIBLE[@]}" python3 examples/registry.py register web 10.0.0.1:80 >"$WORK/registry" &
example=$!
check "registry.py registers an instance" prints registry "registered 10.0.0.1:80"
check "registry.py lists the instance" listed 10.0.0.1:80
check "registry.py ends on Ctrl+C" interrupt "$example"
check "registry.py has removed the instance" listed ""

if have node nodejs; then
    put settings/color blue
    "${INTERRUPTIBLE[@]}" node examples/settings.mjs >"$WORK/settings" &
    example=$!
    check "settings.mjs reads the settings" prints settings '{"color":"blue"}'
    put settings/color red
    check "settings.mjs follows a change" prints settings '{"color":"red"}'
    check "settings.mjs ends on Ctrl+C" interrupt "$example"
else
    skipped "settings.mjs: no Node.js is available here"
fi

if [ -n "$has_election" ]; then
    # The quota refuses the first campaign.
    "$REVGATE" quota set example-election/ --bytes 1
    "${INTERRUPTIBLE[@]}" "$TOOL_DIR/bin/election" node-1 >"$WORK/node-1" 2>&1 &
    first=$!
    check "election: a process survives a failed request" eventually grep -qs "trying again" "$WORK/node-1"
    "$REVGATE" quota rm example-election/
    check "election: the first process is elected" prints node-1 "node-1 is the leader"
    "${INTERRUPTIBLE[@]}" "$TOOL_DIR/bin/election" node-2 >"$WORK/node-2" &
    second=$!
    check "election: the leader ends on Ctrl+C" interrupt "$first"
    check "election: the second process takes over" prints node-2 "node-2 is the leader"
    check "election: the second process ends on Ctrl+C" interrupt "$second"
else
    skipped "election: no Go with the modules of etcd's client is available here"
fi
if command -v go >/dev/null && command -v javac >/dev/null; then
    check "append in Go loses no concurrent write" python3 tests/examples/append.py go -C examples/append run .
    check "append in Java loses no concurrent write" python3 tests/examples/append.py java examples/append/Append.java
else
    skipped "append: no Go or no JDK is available here"
fi
check "revgate stops without an error" stop_revgate

# This command reuses the build of `cargo test`.
embedded() { [ "$(.ci/cargo run --quiet --locked --profile test --example embedded | tail -n 1)" = "app/color = blue" ]; }
check "embedded.rs runs a member in its own process" embedded
check "embedded.rs survives the kill of a member" python3 tests/examples/embedded.py "$REVGATE" .ci/cargo run --quiet --locked \
    --profile test --example embedded --
finish
