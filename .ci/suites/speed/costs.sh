#!/usr/bin/env bash
# Counts the allocations and the reads of the clock for a get and a put on /kv, and compares them with their limits.
source "$(dirname "$0")/../../lib.sh"

have cc gcc libc6-dev && have python3 python3 || skip "a C compiler or Python is not available here"
end_of_setup

check "a get and a put are within their limits" python3 tests/costs/limits.py "$REVGATE"
finish
