#!/usr/bin/env bash
# Runs revgate's API tests against a real etcd. This proves that the tests expect the behaviour of etcd.
source "$(dirname "$0")/../lib.sh"

ETCD_BINARY=$(.ci/fetch-etcd) || skip "etcd is not available here"
[[ $ETCD_BINARY == *-3.7.* ]] || skip "the tests need etcd 3.7, but only $ETCD_BINARY is available"
export ETCD_BINARY
status=0
REVGATE_TEST_BINARY="$PWD/tests/clients/etcd-as-revgate" cargo test --locked --test it -- --include-ignored api:: kill:: startup:: \
    >"$WORK/log" 2>&1 || status=$?
cat "$WORK/log"
read -r PASSED FAILED < <(awk '/^test result:/ { ok += $4; bad += $6 } END { print ok + 0, bad + 0 }' "$WORK/log")
check "cargo test succeeds" test "$status" -eq 0
finish
