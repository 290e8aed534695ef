#!/usr/bin/env bash
# Runs members on small file systems that are full, on btrfs, on volumes without a size, and with interrupted system calls.
# Mounts these file systems in a separate namespace.
source "$(dirname "$0")/../../lib.sh"

unshare --user --map-root-user --mount true 2>/dev/null || skip "file systems cannot be mounted here"
test_environment || skip "pytest is not available here"
have mkfs.btrfs btrfs-progs && have chattr e2fsprogs && have strace strace && has_tools=1 || has_tools=
end_of_setup

export REVGATE REVGATE_TEST_BINARY="$REVGATE"
run_cargo_tests 11 unshare --user --map-root-user --mount .ci/cargo test --locked --test it -- --ignored full_disk --test-threads 1
if [ -n "$has_tools" ] && [ "$(id -u)" -eq 0 ] && [ -e /dev/loop-control ]; then
    check "the scenarios on other file systems pass" run_scenarios "" tests/disks
else
    skipped "full_disk: the user is not root, or loop devices, btrfs-progs or strace are missing"
fi
finish
