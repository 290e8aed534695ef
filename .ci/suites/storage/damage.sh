#!/usr/bin/env bash
# Damages the data file or the log of members while clients read and write. No response may be wrong, no damage may stay
# unnoticed, and each cluster with an intact majority must heal by itself. The files of failed seeds stay in TMPDIR.
# `.ci/run damage -- --seeds SEEDS` selects the seeds, such as 0-999 or 3,17, or 0+1+4 for one cluster that gets three damages in turn.
# DAMAGE_JOBS sets the number of parallel clusters.
source "$(dirname "$0")/../../lib.sh"

have python3 python3 || skip "python3 is not available here"
end_of_setup

# Each kind of damage in each file, and each kind of victim in each state.
seeds=0,1,2,3,7,8,9,10,11,15,18,19,22,23,29,30,38,40,68,70
if [ -n "${REVGATE_CI_LONG:-}" ]; then seeds=0-71,0+1+4+5,24+25+28+29,64+65+68+69,7+23+47; fi

check "the checks flag wrong responses, remaining damage and other exits" \
    python3 -m unittest discover --start-directory tests/damage
check "no response is wrong, no damage stays unnoticed, and the clusters heal" \
    python3 tests/damage/campaign.py "$REVGATE" --seeds "$seeds" --jobs "${DAMAGE_JOBS:-2}" "${ARGUMENTS[@]}"
finish
