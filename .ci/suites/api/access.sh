#!/usr/bin/env bash
# Tests who is served without credentials: other machines, foreign host names, peers, and the clients of a copy of etcd.
source "$(dirname "$0")/../../lib.sh"

readonly TESTS=27

test_environment || skip "the Python packages are not available here"
have curl curl && have openssl openssl && have ip iproute2 && ETCD=$(.ci/fetch-etcd) && etcd_tool etcdctl ||
    skip "curl, openssl, ip or etcd is not available here"
unshare --net --map-root-user ip -6 address add ::1 dev lo || skip "user namespaces or IPv6 are not available here"
end_of_setup

export REVGATE ETCD PORT=0
run_pytest "$TESTS" tests/access --basetemp "$WORK/tests" --tb short
finish
