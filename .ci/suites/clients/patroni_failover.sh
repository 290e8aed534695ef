#!/usr/bin/env bash
# Runs Patroni with PostgreSQL on three members, and kills the leader of revgate during a failover of PostgreSQL.
source "$(dirname "$0")/../../lib.sh"

readonly TESTS=3
PYTEST_SECONDS_MAX=900

unshare --map-user=65534 --pid --kill-child --mount-proc true || skip "namespaces are not available here"
have pg_ctlcluster postgresql && python_environment patroni --requirement tests/clients/patroni/requirements.txt ||
    skip "PostgreSQL or the Python packages are not available here"
export REVGATE
# The tests start their own servers.
PORT=0
run_pytest "$TESTS" tests/clients/patroni/test_failover.py --capture no
finish
