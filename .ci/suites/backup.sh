#!/usr/bin/env bash
# Tests the continuous backup against MinIO and a directory. A campaign kills leaders and makes the bucket fail during
# random writes, and compares restores with a model. The files of a failed campaign stay in TMPDIR.
# BACKUP_SEED runs only the campaign: BACKUP_ROUNDS sets its length, and BACKUP_RESTORES the number of restores.
# BACKUP_SCENARIOS runs only the scenarios whose name contains one of its words.
source "$(dirname "$0")/../lib.sh"

have python3 python3 && have age age && have zstd zstd && have faketime faketime && have openssl openssl &&
    etcd_tool etcdutl || skip "python3, age, zstd, faketime, openssl or etcdutl is not available here"
conda_tool minio minio-server=2025.01.20 || skip "MinIO is not available here"
end_of_setup
export REVGATE PATH="$TOOL_DIR/bin:$PATH"

rounds=1 restores=10
if [ -n "${REVGATE_CI_LONG:-}" ]; then rounds=2 restores=40; fi
read -ra words <<<"${BACKUP_SCENARIOS:-}"

# Both parts mostly wait for uploads, so they run at the same time.
scenarios=
if [ -n "${BACKUP_SCENARIOS:-}" ] || [ -z "${BACKUP_SEED:-}" ]; then
    python3 tests/backup/run.py "${words[@]}" >"$WORK/scenarios" 2>&1 &
    scenarios=$!
fi
if [ -n "${BACKUP_SEED:-}" ] || [ -z "${BACKUP_SCENARIOS:-}" ]; then
    check "restores equal the model" python3 tests/backup/campaign.py \
        --seed "${BACKUP_SEED:-0}" --rounds "${BACKUP_ROUNDS:-$rounds}" --restores "${BACKUP_RESTORES:-$restores}"
fi
if [ -n "$scenarios" ]; then
    check "the scenarios pass" wait "$scenarios"
    cat "$WORK/scenarios"
fi
finish
