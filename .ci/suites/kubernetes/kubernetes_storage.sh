#!/usr/bin/env bash
# Runs the storage tests of kube-apiserver. tests/control_plane/embed makes them start revgate instead of etcd.
# With FOLLOW=1, each revgate follows an etcd of its own.
source "$(dirname "$0")/../../lib.sh"
source tests/control_plane/build.sh

if [ "${FOLLOW:-}" = 1 ]; then
    FOLLOWED_ETCD=$(.ci/fetch-etcd) || skip "etcd is not available here"
    export FOLLOWED_ETCD
fi

# run_package PACKAGE EXPECTED_TESTS
run_package() {
    local log="$KUBE_OUTPUT/$1${FOLLOWED_ETCD:+-following}.log" status=0 passed
    build_tests "k8s.io/apiserver/pkg/storage/$1"
    (cd "$TEST_DIR" && REVGATE_BINARY="$REVGATE" TMPDIR="$WORK" "$TEST_PROGRAM" -test.v -test.timeout 20m) >"$log" 2>&1 || status=$?
    grep -aE '^ *--- FAIL|^panic:' "$log" || true
    passed=$(grep -ac '^--- PASS' "$log" || true)
    check "$1: $passed of $2 tests pass, see $log" test "$status/$passed" = "0/$2"
}

run_package etcd3 70
run_package cacher 135
finish
