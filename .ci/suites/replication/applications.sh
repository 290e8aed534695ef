#!/usr/bin/env bash
# Three members serve a registry, a counter, a work queue, an election, a rate limiter and presence, with kills, pauses and cut
# connections. A model checks each outcome. The long form also compares the CPU time and the leases of its last tenth with the first
# tenth of a fresh cluster beside it. Other scenarios upgrade and roll back under this load, and restore such keys. Their files stay in
# TMPDIR if they fail. The scenario test_clients installs the clients, and runs the applications through them in Python, Node.js and
# Chromium, and in asyncio with random cancellations, partly through nginx. Both forms of the Python client also fork at random.
# APPLICATIONS_CLIENTS names another directory than clients/, such as a copy with a planted defect.
# APPLICATIONS_SEED selects the faults, and APPLICATIONS_OPERATIONS sets the operations of each application.
# APPLICATIONS_AGED=N begins with N deleted keys in the queue and in one lock.
source "$(dirname "$0")/../../lib.sh"

test_environment && client_wheels || skip "pytest is not available here"
have chromium chromium && have node nodejs && have npm npm || skip "Chromium or Node.js is not available here"
ETCD=$(.ci/fetch-etcd) && etcd_tool etcdutl || skip "etcd is not available here"
unpacked_packages proxies nginx haproxy liblua5.3-0 libopentracing-c-wrapper0 libopentracing1 || skip "nginx is not available here"
build_release "$LAST_RELEASE"
end_of_setup

export REVGATE ETCD ETCDUTL="$TOOL_DIR/bin/etcdutl" RELEASE="$TOOL_DIR/bin/revgate-$LAST_RELEASE"
export PATH="$TOOL_DIR/proxies/usr/sbin:$PATH"
export APPLICATIONS_SEED=${APPLICATIONS_SEED:-0}

# The short scenarios mostly wait, so each file has its own process. The long form measures CPU time, and runs them in turn.
options=(--numprocesses 4 --dist loadfile)
if [ -n "${REVGATE_CI_LONG:-}" ]; then options=(--capture no); fi
check "the scenarios pass" run_scenarios "APPLICATIONS_SEED=$APPLICATIONS_SEED" tests/applications \
    -o tmp_path_retention_policy=failed "${options[@]}"
finish
