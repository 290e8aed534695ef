#!/usr/bin/env bash
# Simulates 200 clusters and 30 backups with random faults, with the build of `cargo test`. The suite `simulation` runs many more, and can repeat
# a seed exactly.
source "$(dirname "$0")/../lib.sh"

readonly SEEDS=(1..100 101..200) BACKUP_SEEDS=(1..15 16..30)

export RUST_BACKTRACE=0
if [ -w /dev/shm ]; then export TMPDIR=/dev/shm; fi
# A simulation uses one processor, so each range has its own process.
simulate() {
    printf '%s\n' "${@:2}" | xargs -P 0 -I{} env REVGATE_SEEDS={} cargo test --quiet --locked --lib "$1"
}
run_cargo_tests "${#SEEDS[@]}" simulate clusters_stay_consistent "${SEEDS[@]}"
run_cargo_tests "${#BACKUP_SEEDS[@]}" simulate backups_restore_every_state "${BACKUP_SEEDS[@]}"
finish
