#!/usr/bin/env bash
# Flips single bits of a data file, one at a time. Every read must then return the same data as before, or fail.
# BITFLIPS sets the number of bits (100, or 700 in the long form), and BITFLIPS_SEED selects them.
source "$(dirname "$0")/../../lib.sh"

export REVGATE_BITFLIPS=${BITFLIPS:-$(short_or_long 100 700)} REVGATE_BITFLIPS_SEED=${BITFLIPS_SEED:-4}
run_cargo_tests 1 .ci/cargo test --locked --lib server::offline::tests::flips -- --include-ignored --nocapture
finish
