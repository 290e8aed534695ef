#!/usr/bin/env bash
# Cuts the power of real file systems on a model of a volume, and starts the store from what is left. The short form cuts
# one member on ext4 once in each phase. The long form makes over 300 cuts on ext4, xfs and btrfs, also of three members.
# REVGATE_TEST_SEED selects the moments. Needs root, FUSE and loop devices.
source "$(dirname "$0")/../../lib.sh"

[ "$(id -u)" -eq 0 ] && [ -e /dev/fuse ] && [ -e /dev/loop-control ] || skip "the user is not root, or FUSE or loop devices are missing"
have cc gcc && have mkfs.ext4 e2fsprogs && have losetup mount && have python3 python3 || skip "the Debian packages are not available here"
if [ -n "${REVGATE_CI_LONG:-}" ]; then
    have mkfs.xfs xfsprogs && have mkfs.btrfs btrfs-progs || skip "xfsprogs or btrfs-progs is not available here"
fi
end_of_setup

cut_power() { TMPDIR="$WORK" python3 -B tests/disks/power_cut.py "$REVGATE" --seed "${REVGATE_TEST_SEED:-1}" "$@"; }
notices_loss() { ! cut_power --fs ext4 --parts single --flag=--unsafe-no-fsync >"$WORK/unsafe" && grep -q '[1-9][0-9]* of .* cuts failed' "$WORK/unsafe"; }

if [ -n "${REVGATE_CI_LONG:-}" ]; then
    for kind in ext4 xfs btrfs; do check "power cuts on $kind lose nothing" cut_power --fs "$kind" --cuts 6; done
    check "the check fails with --unsafe-no-fsync" notices_loss
else
    check "power cuts lose nothing" cut_power --fs ext4 --parts single,index,tools
fi
finish
