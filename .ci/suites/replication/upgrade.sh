#!/usr/bin/env bash
# Goes from the last release to this build and back. Builds that release once from the history of the repository.
# REVGATE_OLD_BINARY names another program with a lower feature level instead.
source "$(dirname "$0")/../../lib.sh"

if [ -z "${REVGATE_OLD_BINARY:-}" ]; then
    build_release "$LAST_RELEASE"
    export REVGATE_OLD_BINARY="$TOOL_DIR/bin/revgate-$LAST_RELEASE"
fi
end_of_setup

REVGATE_TEST_BINARY="$REVGATE" run_cargo_tests 3 .ci/cargo test --locked --test it cluster::upgrade:: -- --ignored --show-output
finish
