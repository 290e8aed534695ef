#!/usr/bin/env bash
# Sends the requests of clients that cannot run here: lua-resty-etcd (APISIX), tooz (OpenStack), Vitastor and Patroni. Checks the
# parts of the responses that they need. ORIGINAL=1 skips what etcd does not support.
source "$(dirname "$0")/../../lib.sh"

readonly TESTS=40

have curl curl && test_environment || skip "curl or the Python packages are not available here"
end_of_setup

# Vitastor requires these limits.
start_revgate "$WORK/data" --max-txn-ops 100000 --max-request-bytes 104857600
run_pytest "$TESTS" tests/clients/shapes
check "revgate stops without an error" stop_revgate
finish
