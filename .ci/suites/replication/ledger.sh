#!/usr/bin/env bash
# Clients add to one counter through a proxy that cuts, delays and repeats requests and answers 504, while members are killed and
# paused. The total must be exact, and each caller must get its own sum. The drivers are curl, the Python client, and the JavaScript
# client in Node.js and in Chromium. A control without idempotency keys must get a wrong total.
# LEDGER_OPERATIONS and LEDGER_CLIENTS set the load of each driver. LEDGER_ROUNDS sets how often a member is killed, a member is paused,
# and all are killed. LEDGER_SEED selects the faults.
source "$(dirname "$0")/../../lib.sh"

test_environment || skip "pytest is not available here"
have curl curl && have chromium chromium && node_packages client_javascript tests/clients/javascript/package.json ||
    skip "curl, Chromium or Node.js is not available here"
end_of_setup

export REVGATE NODE_PATH="$TOOL_DIR/client_javascript/node_modules" LEDGER_SEED=${LEDGER_SEED:-0}
export LEDGER_OPERATIONS=${LEDGER_OPERATIONS:-$(short_or_long 400 100000)} LEDGER_CLIENTS=${LEDGER_CLIENTS:-$(short_or_long 20 200)}
export LEDGER_ROUNDS=${LEDGER_ROUNDS:-$(short_or_long 1 10)}

# The short form mostly waits for elections, so its drivers run side by side.
options=(--numprocesses 3 --show-capture all)
if [ -n "${REVGATE_CI_LONG:-}" ]; then options=(--capture no); fi
variables="LEDGER_SEED=$LEDGER_SEED LEDGER_OPERATIONS=$LEDGER_OPERATIONS LEDGER_CLIENTS=$LEDGER_CLIENTS LEDGER_ROUNDS=$LEDGER_ROUNDS"
check "each write counts once" run_scenarios "$variables" tests/ledger -o tmp_path_retention_policy=failed "${options[@]}"
finish
