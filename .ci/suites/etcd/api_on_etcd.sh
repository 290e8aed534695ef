#!/usr/bin/env bash
# Runs revgate's API tests against a real etcd. This proves that the tests expect the behaviour of etcd.
source "$(dirname "$0")/../../lib.sh"

ETCD_BINARY=$(.ci/fetch-etcd) || skip "etcd is not available here"
end_of_setup
export ETCD_BINARY REVGATE_TEST_BINARY="$PWD/tests/clients/etcd-as-revgate"
run_cargo_tests 40 .ci/cargo test --locked --test it -- --include-ignored api:: kill:: startup::
finish
