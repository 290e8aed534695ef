"""Checks that revgate never takes the files of etcd for its own, and that a restore from them loses no write.

Usage: etcd_files.py REVGATE ETCD ETCDUTL
"""

import hashlib
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

from kit.client import b64
from member import Member, everything

REVGATE, ETCD, ETCDUTL = sys.argv[1:]
KEYS = 50
COMMAND_SECONDS_MAX = 30
# With the long interval, a killed etcd has its writes only in the log.
ETCD_FLAGS = ["--backend-batch-interval=1h", "--heartbeat-interval=10", "--election-timeout=100"]


def check(name, is_right, details=""):
    if not is_right:
        raise SystemExit(f"FAILED: {name}: {details}")
    print(f"ok: {name}", flush=True)


def run(*command):
    return subprocess.run(command, capture_output=True, text=True, timeout=COMMAND_SECONDS_MAX, check=False)


def contents(root):
    """Returns the time of the last change of each directory and file, and the hash of each file."""
    paths = [path for path in root.rglob("*") if path.suffix != ".log"]
    hashes = {path: hashlib.sha1(path.read_bytes()).digest() for path in paths if path.is_file()}
    return {path: (path.stat().st_mtime_ns, hashes.get(path)) for path in paths}


def expect_refusal(name, root, *flags):
    before = contents(root)
    result = run(REVGATE, "serve", "--data-dir", root / "data", "--listen-client-urls=http://127.0.0.1:0", *flags)
    check(f"{name}: the start is refused", result.returncode != 0 and "belongs to etcd" in result.stderr, result.stderr)
    check(f"{name}: no file has changed", contents(root) == before)


def restore(root, *flags):
    return run(REVGATE, "snapshot", "restore", root / "data", "--data-dir", f"{root}.restored", *flags)


def check_layout(root, has_wal_dir):
    """Follows the advice of the errors from a killed etcd to a restored member, which it returns."""
    root.mkdir()
    flags = [f"--wal-dir={root / 'wal'}"] if has_wal_dir else []
    source = [f"--source-wal-dir={root / 'wal'}"] if has_wal_dir else []
    etcd = Member("etcd", [ETCD, *ETCD_FLAGS, *flags], str(root / "data"))
    for number in range(KEYS):
        etcd.call("kv/put", {"key": b64(f"key{number}")})
    result = run(REVGATE, "serve", "--data-dir", root / "data", "--listen-client-urls=http://127.0.0.1:0")
    is_refused = "belongs to etcd" in result.stderr and not (root / "data/member/lock").exists()
    check(f"{root.name}, running: the start is refused", is_refused, result.stderr)
    etcd.kill()

    expect_refusal(f"{root.name}, killed", root)
    expect_refusal(f"{root.name}, killed, with --wal-dir", root, f"--wal-dir={root / 'wal'}")
    result = restore(root, *source)
    check(f"{root.name}, killed: the restore is refused", "only in the log of etcd in" in result.stderr, result)

    # etcd is ready shortly before it handles SIGTERM, and an earlier signal ends it like a crash.
    etcd.log.unlink()
    etcd.start().wait_ready(lambda: "notifying init daemon" in etcd.log_text()).stop()
    if has_wal_dir:
        check("a restore asks for the separate log", "--source-wal-dir" in restore(root).stderr)
    before = contents(root)
    result = restore(root, *source)
    check(f"{root.name}, stopped: the restore succeeds", result.returncode == 0 and contents(root) == before, result)
    revgate = Member("revgate", [REVGATE, "serve"], f"{root}.restored", has_peers=False)
    check(f"{root.name}: all keys are restored", len(everything(revgate, 0)) == KEYS)
    shutil.rmtree(root / "data/member/snap")
    expect_refusal(f"{root.name}, only the log", root, *flags)
    return revgate


def check_etcdutl(root, snapshot):
    """etcdutl keeps the records that revgate has added to the snapshot."""
    root.mkdir()
    result = run(ETCDUTL, "snapshot", "restore", snapshot, "--data-dir", root / "data", "--wal-dir", root / "wal")
    check("etcdutl restores a snapshot of revgate", result.returncode == 0, result.stderr)
    expect_refusal("restored by etcdutl", root)
    expect_refusal("restored by etcdutl, with --wal-dir", root, f"--wal-dir={root / 'wal'}")


def main(work):
    check_layout(work / "usual", has_wal_dir=False).stop()
    revgate = check_layout(work / "separate", has_wal_dir=True)
    run(REVGATE, "snapshot", "save", work / "snapshot", "--endpoint", revgate.url)
    revgate.stop()
    check_etcdutl(work / "etcdutl", work / "snapshot")


with tempfile.TemporaryDirectory(prefix="etcd-files-") as directory:
    try:
        main(Path(directory))
    finally:
        Member.end_all()
