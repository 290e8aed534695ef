#!/usr/bin/env bash
# Goes from the last release to this build and back. Builds that release once from the history of the repository.
# REVGATE_OLD_BINARY names a program with a lower feature level instead, which also tests the hold and the refusal of newer data.
source "$(dirname "$0")/../../lib.sh"

count=3 filter=cluster::upgrade::
if [ -z "${REVGATE_OLD_BINARY:-}" ]; then
    build_release "$LAST_RELEASE"
    export REVGATE_OLD_BINARY="$TOOL_DIR/bin/revgate-$LAST_RELEASE"
    count=1 filter+=an_upgrade_and_its_rollback
fi
end_of_setup

REVGATE_TEST_BINARY="$REVGATE" run_cargo_tests "$count" .ci/cargo test --locked --test it "$filter" -- --ignored --show-output
finish
