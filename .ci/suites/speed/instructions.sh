#!/usr/bin/env bash
# Compares the instruction counts of hot operations with the limits in benches/instructions/limits.txt. valgrind counts them, so the
# load of the machine has no influence.
source "$(dirname "$0")/../../lib.sh"

have valgrind valgrind || skip "valgrind is not available here"
# Only a build with one unit of code gives counts that do not depend on unrelated changes.
cargo build --locked --profile dist --features instructions --bin instructions
counter=target/dist/instructions
export REVGATE
for operation in $("$counter" --list); do
    check "$operation is within its limit" "$counter" "$operation"
done
finish
