#!/usr/bin/env bash
# Runs the integration tests of aetcd, a Python client of etcd's gRPC API.
# ORIGINAL=1 REVGATE=tests/clients/etcd-as-revgate runs them against a real etcd.
source "$(dirname "$0")/../../lib.sh"

readonly TESTS=60

have curl curl && etcd_tool etcdctl || skip "etcdctl, which the tests call, cannot be built here"
requirements=tests/clients/aetcd/requirements.txt
python_environment aetcd --requirement "$requirements" &&
    "$PYTHON" -m pip download --quiet --disable-pip-version-check --no-deps --no-binary aetcd --dest "$WORK" \
        "$(grep '^aetcd==' "$requirements")" || skip "its packages are not available here"
end_of_setup
tar -xzf "$WORK"/aetcd-*.tar.gz -C "$WORK"
tests=$(echo "$WORK"/aetcd-*/tests)

start_revgate "$WORK/data"
# One test connects to the default port.
sed -i "s/aetcd\.Client(/&port=$PORT,/" "$tests/integration/test_auth.py"
# test_cluster.py and test_get_key_with_serializable are left out because they need three members, and test_snapshot
# because it needs `etcdctl snapshot status`, which etcd removed after version 3.5. The tests of authentication are
# last, because they enable it for the whole server.
TEST_ETCD_HTTP_URL="http://127.0.0.1:$PORT" PATH="$TOOL_DIR/bin:$PATH" \
    run_pytest "$TESTS" --override-ini addopts= \
    -k "not test_get_key_with_serializable and not test_snapshot" \
    "$tests"/integration/test_{kv,lease,lock,maintenance,watch,auth}.py
check "revgate stops without an error" stop_revgate
finish
