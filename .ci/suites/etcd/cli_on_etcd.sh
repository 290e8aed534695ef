#!/usr/bin/env bash
# Runs the tests of revgate's client commands against a real etcd, to check that the commands also work with etcd.
source "$(dirname "$0")/../../lib.sh"

ETCD_BINARY=$(.ci/fetch-etcd) || skip "etcd is not available here"
end_of_setup
export ETCD_BINARY REVGATE_TEST_BINARY="$PWD/tests/clients/etcd-as-revgate"
run_cargo_tests 20 .ci/cargo test --locked --test it -- --include-ignored cli::
finish
