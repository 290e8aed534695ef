#!/usr/bin/env bash
# Tests clusters of the release build, with faults of processes, disks and the network. REVGATE_CLUSTER_SECONDS (20, or 600
# in the long form) sets the duration of the runs with random faults, and REVGATE_TEST_SEED selects the faults.
# The independent checker porcupine then checks their histories again. They stay in target/ci/histories.
source "$(dirname "$0")/../../lib.sh"

go_modules tests/interop/porcupine || skip "porcupine is not available here"
go_program tests/interop/porcupine . porcupine
end_of_setup

export REVGATE_CLUSTER_SECONDS=${REVGATE_CLUSTER_SECONDS:-$(short_or_long 20 600)}
export REVGATE_TEST_BINARY="$REVGATE" REVGATE_CLUSTER_HISTORIES="$OUTPUT_DIR/histories"
rm -rf "$REVGATE_CLUSTER_HISTORIES"
mkdir -p "$REVGATE_CLUSTER_HISTORIES"
namespace=(unshare --user --map-root-user --mount)
excluded=()
if ! "${namespace[@]}" true 2>/dev/null; then
    skipped "cluster: file systems cannot be mounted here, so disk faults and random faults are not tested"
    namespace=()
    excluded=(--skip survive_faults --skip whose_disk)
fi
run_cargo_tests 30 "${namespace[@]}" .ci/cargo test --locked --test it cluster:: -- --ignored --show-output \
    --test-threads 2 --skip upgrade:: "${excluded[@]}"

if [ "${#excluded[@]}" -eq 0 ] && ! has_arguments; then
    for size in 3 5; do
        check "porcupine accepts the history of $size members" "$TOOL_DIR/bin/porcupine" "$REVGATE_CLUSTER_HISTORIES/$size.json"
    done
fi
finish
