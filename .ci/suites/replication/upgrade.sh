#!/usr/bin/env bash
# Goes from the releases with feature levels 7 to 9 to this build and back. The long form also starts from each earlier feature level.
# Builds each release once from the history of the repository, unless REVGATE_OLD_BINARY names a program.
source "$(dirname "$0")/../../lib.sh"

# The releases with feature levels 1 to 3.
readonly EARLIER_RELEASES="bb319e8 84c466f 102593b"
# The releases from feature level 8 on.
readonly LATER_RELEASES=(32e11b4 "$LEVEL_8_RELEASE" "$LAST_RELEASE")

programs=()
if [ -n "${REVGATE_OLD_BINARY:-}" ]; then
    programs=("$REVGATE_OLD_BINARY")
else
    for release in $(short_or_long "" "$EARLIER_RELEASES") "$LEVEL_7_RELEASE" "${LATER_RELEASES[@]}"; do
        programs+=("$TOOL_DIR/bin/revgate-$release")
        build_release "$release"
    done
fi
end_of_setup

for program in "${programs[@]}"; do
    echo "upgrade from $program"
    # The test of the hold needs a single member that begins at feature level 1.
    count=3 filter=cluster::upgrade::
    if [[ " ${LATER_RELEASES[*]} " = *" ${program##*-} "* ]]; then count=2 filter+=an_upgrade; fi
    REVGATE_TEST_BINARY="$REVGATE" REVGATE_OLD_BINARY="$program" \
        run_cargo_tests "$count" .ci/cargo test --locked --test it "$filter" -- --ignored --show-output
done
finish
