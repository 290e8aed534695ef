#!/usr/bin/env bash
# Moves three members of etcd to three of revgate, with writers on both sides and 1,000 watchers. Each round kills both
# leaders, and most rounds kill again at a step of `finish`. FOLLOW_ROUNDS sets the number of rounds, and
# FOLLOW_FIRST_ROUND the first one. On an idle machine, FOLLOW_PAUSE_SECONDS=1 also limits the time of a write during a
# `finish` without a kill.
source "$(dirname "$0")/../../lib.sh"

have python3 python3 && ETCD=$(.ci/fetch-etcd) && go_modules tests/interop/porcupine ||
    skip "python3, etcd or porcupine is not available here"
go_program tests/interop/porcupine . porcupine
end_of_setup
# A build may replace the binary while the suite runs.
cp "$REVGATE" "$WORK/revgate"
export REVGATE="$WORK/revgate" ETCD PATH="$TOOL_DIR/bin:$PATH"

check "each move keeps all writes, events, leases and locks" \
    python3 tests/follow/campaign.py --rounds "${FOLLOW_ROUNDS:-20}" --first "${FOLLOW_FIRST_ROUND:-0}" \
    --pause-seconds "${FOLLOW_PAUSE_SECONDS:-inf}"
finish
