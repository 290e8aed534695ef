#!/usr/bin/env bash
# Simulates clusters with random faults. REVGATE_SEEDS selects one seed or a range (1..10000). In this build, a seed
# repeats a run exactly. REVGATE_SHOW_EVENTS=1 prints the faults.
source "$(dirname "$0")/../lib.sh"

seeds=${REVGATE_SEEDS:-1..10000}
export RUSTFLAGS="--cfg tokio_unstable --cfg simulation" RUST_BACKTRACE=0
tests=(cargo test --quiet --locked --profile simulation --lib)
"${tests[@]}" --no-run
if [ -w /dev/shm ]; then export TMPDIR=/dev/shm; fi

# Runs a part of the seeds on each processor.
run_seeds() {
    local first=${seeds%..*} last=${seeds#*..} step start
    step=$(((last - first) / $(nproc) + 1))
    for start in $(seq "$first" "$step" "$last"); do
        echo "$start..$((start + step > last ? last : start + step - 1))"
    done | xargs -P 0 -I{} env REVGATE_SEEDS={} "${tests[@]}" "$1" -- --nocapture
}

# Prints only the results, because each detected defect causes a panic.
detect_defects() { "${tests[@]}" deliberate_defects -- --ignored --nocapture 2>&1 | grep -E 'simulation: |not detected'; }

check "seeds $seeds violate no invariant" run_seeds clusters_stay_consistent
check "the backups of seeds $seeds are right" run_seeds backups_restore_every_state
if [ -z "${REVGATE_SEEDS:-}" ]; then
    run_cargo_tests 1 "${tests[@]}" a_seed_repeats_a_run
    check "the checks detect deliberate defects" detect_defects
fi
finish
