#!/usr/bin/env bash
# Tests the continuous backup against MinIO and a directory. A campaign kills leaders and makes the bucket fail during
# random writes, and compares restores with a model. The files of a failed campaign stay in TMPDIR.
# BACKUP_SEED runs only the campaign: BACKUP_ROUNDS sets its length, and BACKUP_RESTORES the number of restores.
# With arguments for pytest, the suite runs only scenarios.
source "$(dirname "$0")/../../lib.sh"

test_environment || skip "pytest is not available here"
have age age && have zstd zstd && have faketime faketime && have openssl openssl &&
    etcd_tool etcdutl || skip "age, zstd, faketime, openssl or etcdutl is not available here"
conda_tool minio minio-server=2025.01.20 || skip "MinIO is not available here"
end_of_setup
export REVGATE PATH="$TOOL_DIR/bin:$PATH"

rounds=1 restores=10
if [ -n "${REVGATE_CI_LONG:-}" ]; then rounds=2 restores=40; fi

# Both parts mostly wait for uploads, so they run at the same time, and each class of scenarios has its own process.
classes=$(cat tests/backup/test_*.py | grep -c '^class ')
scenarios=
if has_arguments || [ -z "${BACKUP_SEED:-}" ]; then
    run_scenarios "" tests/backup --numprocesses "$classes" --dist loadscope >"$WORK/scenarios" 2>&1 &
    scenarios=$!
fi
if [ -n "${BACKUP_SEED:-}" ] || ! has_arguments; then
    check "restores equal the model" python3 tests/backup/campaign.py \
        --seed "${BACKUP_SEED:-0}" --rounds "${BACKUP_ROUNDS:-$rounds}" --restores "${BACKUP_RESTORES:-$restores}"
fi
if [ -n "$scenarios" ]; then
    check "the scenarios pass" wait "$scenarios"
    cat "$WORK/scenarios"
fi
finish
