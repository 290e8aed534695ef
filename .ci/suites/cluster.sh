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
status=0
"${namespace[@]}" cargo test --locked --test it cluster:: -- --ignored --show-output "${excluded[@]}" >"$WORK/log" 2>&1 || status=$?
if [ "$status" -eq 0 ]; then grep -E '^(test |cluster: )' "$WORK/log"; else cat "$WORK/log"; fi
read -r PASSED FAILED < <(awk '/^test result:/ { ok += $4; bad += $6 } END { print ok + 0, bad + 0 }' "$WORK/log")
check "cargo test succeeds" test "$status" -eq 0
check "the tests ran" test "$PASSED" -gt 8

if [ "${#excluded[@]}" -eq 0 ] && have go golang-go && (cd tests/interop/porcupine && go build -o "$WORK/porcupine"); then
    for size in 3 5; do check "porcupine accepts the history of $size members" "$WORK/porcupine" "$WORK/$size.json"; done
else
    skipped "cluster: porcupine cannot run here"
fi
finish
