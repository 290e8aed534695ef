#!/usr/bin/env bash
# Goes from the last release to this build and back, also with recorded clusters that the release holds at a lower feature
# level. Builds that release once from the history of the repository, unless REVGATE_OLD_BINARY names a build of it.
source "$(dirname "$0")/../../lib.sh"

if [ -z "${REVGATE_OLD_BINARY:-}" ]; then
    build_release "$LAST_RELEASE"
    export REVGATE_OLD_BINARY="$TOOL_DIR/bin/revgate-$LAST_RELEASE"
fi
end_of_setup

REVGATE_TEST_BINARY="$REVGATE" run_cargo_tests 5 .ci/cargo test --locked --test it cluster::upgrade:: -- --ignored --show-output
finish
