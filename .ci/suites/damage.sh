#!/usr/bin/env bash
# Damages the data file or the log of members while clients read and write. No response may be wrong, and each cluster
# with an intact majority must heal by itself. DAMAGE_SEEDS selects the seeds, such as 0-999 or 3,17, and DAMAGE_JOBS
# the number of parallel clusters. The files of failed seeds stay in TMPDIR.
source "$(dirname "$0")/../lib.sh"

have python3 python3 || skip "python3 is not available here"
export PYTHONDONTWRITEBYTECODE=1

check "the model flags wrong responses" python3 tests/damage/test_model.py
check "no response is wrong, and the clusters heal" \
    python3 tests/damage/campaign.py "$REVGATE" --seeds "${DAMAGE_SEEDS:-0-71}" --jobs "${DAMAGE_JOBS:-8}"
finish
