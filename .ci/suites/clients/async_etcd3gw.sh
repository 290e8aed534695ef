#!/usr/bin/env bash
# Tests async-etcd3gw, an asyncio client of etcd's JSON gateway: keys, transactions, leases, watches and locks.
source "$(dirname "$0")/../../lib.sh"

readonly TESTS=17

have curl curl && python_environment async_etcd3gw --requirement tests/clients/async_etcd3gw/requirements.txt || skip "curl or the Python packages are not available here"
end_of_setup

start_revgate "$WORK/data"
run_pytest "$TESTS" tests/clients/async_etcd3gw
check "revgate stops without an error" stop_revgate
finish
