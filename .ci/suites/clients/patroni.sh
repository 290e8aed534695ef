#!/usr/bin/env bash
# Tests the etcd3 module of Patroni without PostgreSQL: agents initialize a cluster, compete for the leader key, renew leases, and
# watch each other.
source "$(dirname "$0")/../../lib.sh"

readonly TESTS=21

have curl curl && python_environment patroni --requirement tests/clients/patroni/requirements.txt || skip "curl or the Python packages are not available here"
end_of_setup

start_revgate "$WORK/data"
# The tests of authentication are last, because they enable it for the whole server.
run_pytest "$TESTS" tests/clients/patroni/test_patroni.py tests/clients/patroni/test_patroni_auth.py
check "revgate stops without an error" stop_revgate
finish
