#!/usr/bin/env bash
# Tests `--compact-before-full` at the quota, on small volumes and under memory limits, and members whose volumes are late.
source "$(dirname "$0")/../../lib.sh"

test_environment || skip "pytest is not available here"
end_of_setup
export REVGATE PYTHON

# Files in a tmpfs would count as memory of the member that writes them.
if [ "$(stat --file-system --format %T "$WORK")" = tmpfs ]; then export TMPDIR=/var/tmp; fi

omitted=()
if ! unshare --user --map-root-user --mount true 2>/dev/null; then
    skipped "space: file systems cannot be mounted here"
    omitted+=(--ignore tests/space/test_volumes.py)
fi
if ! "$PYTHON" tests/kit/cgroup.py; then
    skipped "space: no memory cgroup can be created here"
    omitted+=(-m "not root")
fi

check "the scenarios pass" run_scenarios "" tests/space --numprocesses 2 "${omitted[@]}"
finish
