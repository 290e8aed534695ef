#!/usr/bin/env bash
# Tests watches with `ws`, the WebSocket package of Node.js: several watches on one socket, progress requests, cancellation and
# malformed messages. ORIGINAL=1 skips what etcd does not support.
source "$(dirname "$0")/../../lib.sh"

readonly TESTS=22

modules="$TOOL_DIR/node_ws"
have curl curl && node_packages node_ws tests/clients/node_ws/package.json || skip "curl, Node.js or its package ws is not available here"
end_of_setup
cp tests/clients/node_ws/*.js "$modules"

start_revgate "$WORK/data"
status=0
REVGATE_ENDPOINT="http://127.0.0.1:$PORT" ORIGINAL="$ORIGINAL" node --test --test-reporter=tap "$modules"/*.test.js |
    tee "$WORK/report" || status=$?
PASSED=$(sed -nE 's/^# pass ([0-9]+)$/\1/p' "$WORK/report")
FAILED=$(sed -nE 's/^# fail ([0-9]+)$/\1/p' "$WORK/report")
omitted=$(sed -nE 's/^# skipped ([0-9]+)$/\1/p' "$WORK/report")
check "node succeeds" test "$status" -eq 0
check "all $TESTS tests ran" test "$((PASSED + FAILED + omitted - 1))" -eq "$TESTS"
check "revgate stops without an error" stop_revgate
finish
