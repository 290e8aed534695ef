#!/usr/bin/env bash
# Installs revgate as users do: from the archive of `cargo package`, and from a git URL. Both use the last commit.
source "$(dirname "$0")/../lib.sh"

have curl curl && have git git || skip "curl or git is not available here"
git clone --quiet . "$WORK/clone"
# Both installations share the compiled dependencies. Optimization would only take longer.
export CARGO_TARGET_DIR="$OUTPUT_DIR/install" CARGO_PROFILE_DEV_DEBUG=0

unpack_package() {
    rm -rf "$CARGO_TARGET_DIR/package" && mkdir "$WORK/unpacked" &&
        cargo package --locked --no-verify --manifest-path "$WORK/clone/Cargo.toml" &&
        tar -xzf "$CARGO_TARGET_DIR"/package/revgate-*.crate -C "$WORK/unpacked" --strip-components 1 --touch
}

# install_and_use NAME CARGO_ARGUMENTS...
install_and_use() {
    local root="$WORK/$1"
    export REVGATE="$root/bin/revgate"
    cargo install --locked --debug --root "$root" "${@:2}" && [ "$(ls "$root/bin")" = revgate ] &&
        start_revgate "$root/data" && curl -fsS -X PUT -d blue "http://127.0.0.1:$PORT/kv/color" &&
        [ "$(curl -fsS "http://127.0.0.1:$PORT/kv/color")" = blue ] && stop_revgate
}

check "cargo package creates an archive" unpack_package
check "the program from the archive works" install_and_use package --path "$WORK/unpacked"
check "the program from a git URL works" install_and_use git --git "file://$WORK/clone" revgate
finish
