#!/usr/bin/env bash
# Goes from the last release to this build and back. The long form also starts from each earlier feature level. Builds
# each release once from the history of the repository, unless REVGATE_OLD_BINARY names a program.
source "$(dirname "$0")/../lib.sh"

readonly LAST_RELEASE=4d680eb
# The releases with feature levels 1 to 3.
readonly EARLIER_RELEASES="bb319e8 84c466f 102593b"

# build_release COMMIT PROGRAM
build_release() {
    git cat-file -e "$1" || skip "the history lacks the release $1: run \`git fetch --unshallow\`"
    mkdir "$WORK/$1"
    # With current file times, cargo does not mistake the build of another release for this one.
    git archive "$1" | tar -xm -C "$WORK/$1"
    CARGO_PROFILE_DEV_DEBUG=0 CARGO_INCREMENTAL=0 cargo build --locked --manifest-path "$WORK/$1/Cargo.toml" --target-dir "$WORK/target"
    cp "$WORK/target/debug/revgate" "$2.new"
    mv "$2.new" "$2"
}

programs=()
if [ -n "${REVGATE_OLD_BINARY:-}" ]; then
    programs=("$REVGATE_OLD_BINARY")
else
    for release in $(short_or_long "" "$EARLIER_RELEASES") "$LAST_RELEASE"; do
        programs+=("$TOOL_DIR/bin/revgate-$release")
        if [ ! -x "${programs[-1]}" ]; then build_release "$release" "${programs[-1]}"; fi
    done
fi
end_of_setup

for program in "${programs[@]}"; do
    echo "upgrade from $program"
    REVGATE_TEST_BINARY="$REVGATE" REVGATE_OLD_BINARY="$program" \
        run_cargo_tests 2 .ci/cargo test --locked --test it cluster::upgrade:: -- --ignored --show-output
done
finish
