"""Records continuous backups. The snapshot has the first half of the content, and the changes have the second."""

import json
import shutil

import content
from member import run, wait_until
from stores import FLAGS, pack, running

URL = "file://{dir}/bucket"
# A key pair for these tests only.
IDENTITY = "AGE-SECRET-KEY-17ZAN6974P3MK2624SG3HEADPXGUXE0N5F9JK70FFD4RN4AG449MQ3R37PH"
RECIPIENT = "age15g7je2mt36wx84792nk0kvt0k45emnv3svx7uqra395a4tvtzudqs0y9gn"
# 100 years, so that a member that continues the backup deletes nothing.
RETENTION = "--backup-retention=876000h"


def record_backup(program, directory, release, is_encrypted):
    flags, source = [*FLAGS, f"--backup-url={URL}", RETENTION], [URL]
    with running(program, directory, {"uploader": FLAGS}) as (member,):
        compacted = content.write_first_half(member)
        member.stop()
    if is_encrypted:
        (directory / "backup.key").write_text(f"{IDENTITY}\n")
        flags.append(f"--backup-recipient={RECIPIENT}")
        source.append("--identity=backup.key")
    with running(program, directory, {"uploader": flags}) as (member,):
        snapshots = "bucket/*/snapshots/*" + (".age" if is_encrypted else ".zst")
        wait_until("the first snapshot", lambda: any(directory.glob(snapshots)))
        content.write_second_half(member)
        uploaded = content.read(member, compacted)
        member.stop()

    run(program, directory, "backup", "restore", *source, "--keep-revision", "--data-dir=default")
    with running(program, directory, {"default": FLAGS}) as (member,):
        expected = content.read(member, compacted)
    assert expected["watch"] == uploaded["watch"] and expected["puts"]
    shutil.rmtree(directory / "default")

    # One revision is in the history of the snapshot, and one is in the middle of the changes.
    exports = {
        revision: run(program, directory, "export", "", f"--revision={revision}", "--from", *source)
        for revision in (compacted + 3, expected["revision"] - 3)
    }
    verified = json.loads(run(program, directory, "backup", "verify", *source, "--json"))
    backup = {"source": source, "uploader": flags, "verified": verified, "exports": exports}
    pack(directory, release, {"default": FLAGS}, {**expected, **backup})


def record(program, work, release):
    record_backup(program, work / "backup", release, is_encrypted=False)
    record_backup(program, work / "encrypted_backup", release, is_encrypted=True)
