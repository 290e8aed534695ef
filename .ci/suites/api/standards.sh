#!/usr/bin/env bash
# Tests the server against standards: HTTP, WebSockets, CORS and caches in Chromium, OpenAPI, and OpenTelemetry's variables.
# It also tests the metrics, the warning about overridden variables, and the address 0.0.0.0 beside etcd.
source "$(dirname "$0")/../../lib.sh"

readonly TESTS=439 LISTENER_TESTS=14

have chromium chromium && node_packages web tests/web/package.json &&
    test_environment ||
    skip "Chromium or the Python packages are not available here"
have curl curl && have openssl openssl && have ip iproute2 && ETCD=$(.ci/fetch-etcd) ||
    skip "curl, openssl, ip or etcd is not available here"
end_of_setup

selection=("$TESTS" tests/standards)
if ! unshare --net --map-root-user ip -6 address add ::1 dev lo; then
    skipped "standards: the tests of listeners need user namespaces and IPv6"
    selection=("$((TESTS - LISTENER_TESTS))" tests/standards --ignore tests/standards/test_listeners.py)
fi
export REVGATE ETCD NODE_PATH="$TOOL_DIR/web/node_modules" PORT=0
run_pytest "${selection[@]}" --basetemp "$WORK/tests" --tb short
finish
