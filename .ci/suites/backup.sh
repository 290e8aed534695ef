#!/usr/bin/env bash
# Tests the continuous backup against MinIO and a directory. A campaign kills leaders and makes the bucket fail during
# random writes, and compares restores with a model. BACKUP_ROUNDS sets its length, BACKUP_RESTORES the number of
# restores, and BACKUP_SEED the seed. The files of a failed campaign stay in TMPDIR.
source "$(dirname "$0")/../lib.sh"

have python3 python3 && have age age && have zstd zstd && etcd_tool etcdutl ||
    skip "python3, age, zstd or etcdutl is not available here"
conda_tool minio minio-server=2025.01.20 || skip "MinIO is not available here"
export REVGATE PATH="$TOOL_DIR/bin:$PATH" PYTHONPATH="$PWD/tests" PYTHONDONTWRITEBYTECODE=1

# Both parts mostly wait for uploads, so they run at the same time.
python3 -m unittest discover --verbose --start-directory tests/backup >"$WORK/scenarios" 2>&1 &
scenarios=$!
check "restores equal the model" python3 tests/backup/campaign.py \
    --seed "${BACKUP_SEED:-0}" --rounds "${BACKUP_ROUNDS:-1}" --restores "${BACKUP_RESTORES:-20}"
check "the scenarios pass" wait "$scenarios"
cat "$WORK/scenarios"
finish
