#!/usr/bin/env bash
# Tests clusters of the release build, with faults of processes, disks and the network. REVGATE_CLUSTER_SECONDS (20) sets
# the duration of the runs with random faults. The independent checker porcupine then checks their histories again.
source "$(dirname "$0")/../lib.sh"

export REVGATE_TEST_BINARY="$REVGATE" REVGATE_CLUSTER_HISTORIES="$WORK"
namespace=(unshare --user --map-root-user --mount)
excluded=()
if ! "${namespace[@]}" true 2>/dev/null; then
    skipped "cluster: file systems cannot be mounted here, so disk faults and random faults are not tested"
    namespace=()
    excluded=(--skip survive_faults --skip whose_disk)
fi
run_cargo_tests 14 "${namespace[@]}" cargo test --locked --test it cluster:: -- --ignored --show-output "${excluded[@]}"

if [ "${#excluded[@]}" -eq 0 ] && go_modules tests/interop/porcupine; then
    go_program tests/interop/porcupine . porcupine
    for size in 3 5; do check "porcupine accepts the history of $size members" "$TOOL_DIR/bin/porcupine" "$WORK/$size.json"; done
else
    skipped "cluster: porcupine cannot run here"
fi
finish
