#!/usr/bin/env bash
# Simulates some hundred clusters with random faults, with the build of `cargo test`. The suite `simulation` runs many more.
source "$(dirname "$0")/../lib.sh"

export REVGATE_SEEDS=${REVGATE_SEEDS:-1..300} RUST_BACKTRACE=0
if [ -w /dev/shm ]; then export TMPDIR=/dev/shm; fi
run_cargo_tests 1 cargo test --locked --lib clusters_stay_consistent -- --nocapture
finish
