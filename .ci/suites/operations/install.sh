#!/usr/bin/env bash
# Installs revgate as users do: from the archive of `cargo package`, and from a git URL. Both use the last commit.
source "$(dirname "$0")/../../lib.sh"
source tests/package/readme.sh

have_readme_tools && have git git || skip "curl, jq, python3, git or Node.js is not available here"
git clone --quiet . "$WORK/clone"
# Both installations share the compiled dependencies. Optimization would only take longer.
export CARGO_TARGET_DIR="$OUTPUT_DIR/install" CARGO_PROFILE_DEV_DEBUG=0

unpack_package() {
    rm -rf "$CARGO_TARGET_DIR/package" && mkdir "$WORK/unpacked" &&
        cargo package --locked --no-verify --manifest-path "$WORK/clone/Cargo.toml" &&
        tar -xzf "$CARGO_TARGET_DIR"/package/revgate-*.crate -C "$WORK/unpacked" --strip-components 1 --touch
}

# installs NAME CARGO_ARGUMENTS...
installs() { cargo install --locked --debug --root "$WORK/$1" "${@:2}" && [ "$(ls "$WORK/$1/bin")" = revgate ]; }

check "cargo package creates an archive" unpack_package
check "cargo installs the program from the archive" installs package --path "$WORK/unpacked"
check "cargo installs the program from a git URL" installs git --git "file://$WORK/clone" revgate
rm -rf "$WORK/unpacked" "$WORK/clone"
check_readme "cargo package" "$WORK/package/bin/revgate"
check_readme "git URL" "$WORK/git/bin/revgate"
finish
