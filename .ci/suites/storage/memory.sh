#!/usr/bin/env bash
# Tests the account of memory against the kernel's figures, and members at their memory limit.
# MEMORY_SEED and MEMORY_ROUNDS select the campaign, which the long form extends.
source "$(dirname "$0")/../../lib.sh"

test_environment || skip "pytest is not available here"
end_of_setup
"$PYTHON" tests/kit/cgroup.py || skip "no memory cgroup can be created here"
ulimit -n 16384 || skip "16,384 open files are not allowed here"
export REVGATE PYTHON MEMORY_SEED=${MEMORY_SEED:-1} MEMORY_ROUNDS=${MEMORY_ROUNDS:-$(short_or_long 1 10)}

# Files in a tmpfs would count as memory of the member that writes them.
if [ "$(stat --file-system --format %T "$WORK")" = tmpfs ]; then export TMPDIR=/var/tmp; fi

check "the scenarios pass" run_scenarios "MEMORY_SEED=$MEMORY_SEED MEMORY_ROUNDS=$MEMORY_ROUNDS" \
    tests/memory --numprocesses 2
finish
