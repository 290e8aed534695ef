#!/usr/bin/env bash
# Causes the errors and findings that advise to delete, restore, remove, rejoin or force, and follows them as printed.
# tests/advice/README.md lists them.
source "$(dirname "$0")/../../lib.sh"

have openssl openssl && test_environment ||
    skip "openssl or pytest is not available here"
ETCD=$(.ci/fetch-etcd) && etcd_tool etcdctl && etcd_tool etcdutl || skip "etcd is not available here"
end_of_setup

export REVGATE ETCD PATH="$TOOL_DIR/bin:$PATH" PORT=0
# The tests mostly wait for elections.
run_pytest 68 tests/advice --numprocesses 3 --basetemp "$WORK/tests" --tb short
finish
