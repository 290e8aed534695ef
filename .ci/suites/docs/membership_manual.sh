#!/usr/bin/env bash
# Runs the commands of docs/membership.md in order.
source "$(dirname "$0")/../../lib.sh"

{
    echo "trap 'jobs -rp | xargs -r kill -KILL' EXIT"
    sed -n '/^ *```sh$/,/^ *```$/{/```/!p}' docs/membership.md
} >"$WORK/page.sh"
follow_page() (cd "$WORK" && PATH="$(dirname "$REVGATE"):$PATH" timeout 300 bash -e page.sh >output 2>&1)

check "all commands succeed" follow_page
check "the added member is a voter" grep -Eq 'm4 +voter' "$WORK/output"
check "the removed member logs its removal" grep -q 'member was removed' "$WORK/m4.log"
check "the old data is set aside twice" test "$(find "$WORK/m2.old" -maxdepth 1 -name 'member.removed-*' | wc -l)" -eq 2
check "the key survives all recoveries" test "$(grep -o blue "$WORK/output" | wc -l)" -eq 3
if [ "$FAILED" -gt 0 ]; then tail -n 30 "$WORK/output" "$WORK"/m?.log; fi
finish
