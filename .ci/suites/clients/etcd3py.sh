#!/usr/bin/env bash
# Tests etcd3-py, a Python client of etcd's JSON gateway for etcd 3.3 to 3.5. The client expects the errors of these versions, so
# compare it with etcd 3.5:
#   ORIGINAL=1 ETCD_BINARY=<etcd 3.5> REVGATE=tests/clients/etcd-as-revgate READY_PATH=/health .ci/suites/clients/etcd3py.sh
source "$(dirname "$0")/../../lib.sh"

readonly TESTS=57

have curl curl && python_environment etcd3py --requirement tests/clients/etcd3py/requirements.txt || skip "curl or the Python packages are not available here"
end_of_setup

start_revgate "$WORK/data"
# The tests of authentication are last, because they enable it for the whole server.
run_pytest "$TESTS" tests/clients/etcd3py/test_{kv,txn,lease,watch,lock,auth}.py
check "revgate stops without an error" stop_revgate
finish
