#!/usr/bin/env bash
# Builds the program that the other suites test. `.ci/run` runs this suite before them.
#
# Cargo judges sources by their file times, so it would spend up to 20 minutes on each new clone. The cache therefore
# keeps the last program, with a hash of its inputs.
source "$(dirname "$0")/../../lib.sh"

readonly PROGRAM=target/release/revgate KEPT="$REVGATE_CI_CACHE/release"

# Prints a hash of the compiler, its settings, and the files and directories that the kept program was built from.
hash_inputs() {
    {
        rustc --version --verbose
        printenv | grep -E '^(RUSTFLAGS|CARGO_PROFILE_\w+|REVGATE_BUILD)=' | sort || true
        xargs -a "$KEPT/inputs" sh -c 'find "$@" -type f' find | sort -u | xargs -d '\n' sha256sum
    } 2>&1 | sha256sum
}

restore() {
    [ -f "$KEPT/hash" ] && [ "$(hash_inputs)" = "$(cat "$KEPT/hash")" ] &&
        install -D "$KEPT/revgate" "$PROGRAM" && echo "the cache has the program of these sources"
}

keep() {
    rm -rf "$KEPT" && install -D "$PROGRAM" "$KEPT/revgate" || return 1
    # Cargo lists the sources in this file.
    { tr ' ' '\n' <"$PROGRAM.d" | sed -n "/:$/d; s|^$PWD/||p" && ls -d Cargo.* .cargo 2>/dev/null; } >"$KEPT/inputs"
    # A clone with a space in its path gets no sources from that list, so its hash would miss every change.
    if grep -qx src/main.rs "$KEPT/inputs"; then hash_inputs >"$KEPT/hash"; fi
}

build() {
    touch "$WORK/started"
    .ci/cargo build --locked --release || return 1
    # The program may lack a change that was saved during the build.
    keep && if [ -n "$(xargs -a "$KEPT/inputs" -I{} find {} -newer "$WORK/started")" ]; then rm -f "$KEPT/hash"; fi
}

restore_or_build() { restore || build; }

check "the release builds" restore_or_build
finish
