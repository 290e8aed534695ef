#!/usr/bin/env bash
# Simulates 200 clusters with random faults, with the build of `cargo test`. The suite `simulation` runs many more, and can repeat
# a seed exactly.
source "$(dirname "$0")/../lib.sh"

readonly SEEDS=(1..100 101..200)

export RUST_BACKTRACE=0
if [ -w /dev/shm ]; then export TMPDIR=/dev/shm; fi
# A simulation uses one processor, so each range has its own process.
simulate() {
    printf '%s\n' "${SEEDS[@]}" | xargs -P 0 -I{} env REVGATE_SEEDS={} cargo test --quiet --locked --lib clusters_stay_consistent
}
run_cargo_tests "${#SEEDS[@]}" simulate
finish
