#!/usr/bin/env bash
# Simulates clusters and their features with random faults. A seed repeats a run exactly. REVGATE_SEEDS selects one seed or
# a range, such as 1..10000, and REVGATE_SHOW_EVENTS=1 prints the faults. The short form uses the build of `cargo test`.
# The long form has an optimized build, and also checks that deliberate defects are detected.
source "$(dirname "$0")/../../lib.sh"

export RUST_BACKTRACE=0
tests=(.ci/cargo test --quiet --locked --profile "$(short_or_long test simulation)" --lib)
if [ -n "${REVGATE_CI_LONG:-}" ]; then "${tests[@]}" --no-run; fi
end_of_setup
if [ -w /dev/shm ]; then export TMPDIR=/dev/shm; fi

# Runs a test with a part of the seeds on each processor.
# simulate TEST DEFAULT_SEEDS
simulate() {
    local seeds=${REVGATE_SEEDS:-$2} first last step start
    first=${seeds%..*} last=${seeds#*..}
    step=$(((last - first) / $(nproc) + 1))
    for start in $(seq "$first" "$step" "$last"); do
        echo "$start..$((start + step > last ? last : start + step - 1))"
    done | xargs -P 0 -I{} env REVGATE_SEEDS={} "${tests[@]}" "$1" -- --include-ignored --nocapture 2>&1 | tee "$WORK/log" &&
        grep -q ' 1 passed' "$WORK/log" && return
    first=$(sed -nE 's/^seeds \[([0-9]+).*/\1/p' "$WORK/log" | sed -n 1p)
    print_repeat "REVGATE_SEEDS=${first:-$seeds}"
    return 1
}

# Prints only the results, because each detected defect causes a panic.
detect_defects() { "${tests[@]}" deliberate_defects -- --ignored --nocapture 2>&1 | grep -E 'simulation: |not detected'; }

check "no invariant is violated" simulate clusters_stay_consistent "$(short_or_long 1..30 1..3000)"
check "no read is stale" simulate no_read_misses "$(short_or_long 1..8 1..3000)"
check "the backups are right" simulate backups_restore_every_state "$(short_or_long 1..6 1..1000)"
check "mistakes cause no wrong restore" simulate no_mistake_causes "$(short_or_long 1..40 1..10000)"
check "an intact majority serves" simulate an_intact_majority_serves "$(short_or_long 1..32 1..3000)"
check "late volumes need no help" simulate late_volumes_need_no_help "$(short_or_long 1..12 1..10000)"
check "a copy keeps to one history" simulate keys_and_users_belong_to_one "$(short_or_long 1..30 1..10000)"
check "small disks keep the way out open" simulate small_disks_keep "$(short_or_long 1..8 1..400)"
check "the ledger is exact" simulate the_ledger_is_exact "$(short_or_long 1..4 1..500)"
check "all features work together" simulate all_features_work_together "$(short_or_long 1..8 1..1000)"
if [ -z "${REVGATE_SEEDS:-}" ]; then
    check "a seed repeats a run" simulate a_seed_repeats_a_run "$(short_or_long 1..4 1..200)"
    check "a seed repeats its repairs" simulate a_seed_repeats_its_repairs "$(short_or_long 33..36 1..100)"
    if [ -n "${REVGATE_CI_LONG:-}" ]; then
        check "the checks detect deliberate defects" detect_defects
    fi
fi
finish
