"""Tests members on btrfs, on volumes that report no size, and with interrupted system calls. Needs root."""

import contextlib
import json
import os
import random
import re
import shutil
import signal
import subprocess

import pytest
from kit import launcher
from kit.client import Client, refusal, until
from kit.launcher import WAIT_SECONDS_MAX, form_cluster, start_all

REVGATE = os.environ["REVGATE"]
MIB = 1 << 20
SMALL_LOG = "--wal-segment-bytes=1MiB"
COPY_WARNING = "to new blocks"
NOBODY = 65534


class Member(launcher.Member, Client):
    def __init__(self, data_dir, log_dir, *flags, wrapper=()):
        super().__init__([*wrapper, REVGATE, "serve", SMALL_LOG, *map(str, flags)], data_dir)
        Client.__init__(self, self.port)
        self.log = log_dir / f"{data_dir.name}.log"

    def report(self):
        return json.loads(self.request("GET", "/debug/pipeline"))


def run(*command):
    done = subprocess.run(list(map(str, command)), capture_output=True, text=True, timeout=WAIT_SECONDS_MAX)
    assert done.returncode == 0, done
    return done.stdout


def is_in_place(path):
    return "C" in run("lsattr", "-d", path).split()[0]


def copied_paths(root):
    """Returns the paths from `root` down that btrfs copies on write."""
    return [path for path in [root, *root.rglob("*")] if not is_in_place(path)]


@pytest.fixture(scope="module", autouse=True)
def private_mounts():
    """Makes all mounts end with this process."""
    os.unshare(os.CLONE_NEWNS)
    run("mount", "--make-rprivate", "/")


@pytest.fixture
def mount(stack, tmp_path):
    def mount(*source):
        (volume := tmp_path / "volume").mkdir()
        run("mount", *source, volume)
        stack.callback(run, "umount", "--lazy", volume)
        return volume

    return mount


@pytest.fixture
def btrfs(mount, tmp_path):
    run("truncate", "--size=256M", image := tmp_path / "image")
    run("mkfs.btrfs", image)
    return mount("-o", "loop", image)


@pytest.fixture
def member(stack, tmp_path):
    """Returns a stopped member, whose output is not on the volume under test."""
    return lambda data_dir, *flags, **options: stack.enter_context(
        contextlib.closing(Member(data_dir, tmp_path, *flags, **options))
    )


def test_a_member_on_a_full_btrfs_keeps_running_and_recovers(btrfs, member):
    server, values = member(btrfs / "data").run(), random.Random(1)
    with (btrfs / "other").open("wb") as other:
        os.posix_fallocate(other.fileno(), 0, shutil.disk_usage(btrfs).free - 24 * MIB)
    count = 0
    while not (error := refusal(server.put, f"app/{count % 4}/{count}", values.randbytes(50_000))):
        count += 1
    assert count > 50 and "disk" in error.message, error
    assert server.stop() == 0
    server.start().wait_ready(lambda: len(server.records(keys_only=True)) == count)
    for folder in range(3):
        server.compact(server.delete(f"app/{folder}/"))
    until(lambda: server.put("app/again"), "the member accepts a put")
    assert server.stop() == 0
    assert copied_paths(server.data_dir) == []


@pytest.mark.parametrize("attribute", [None, "-c", "+c"], ids=["new", "empty", "compressed"])
def test_new_and_empty_directories_do_not_copy_on_write(btrfs, member, attribute):
    data_dir, wal_dir = btrfs / "parent/data", btrfs / "parent/wal"
    for directory in (data_dir, wal_dir) if attribute else ():
        directory.mkdir(parents=True)
        run("chattr", attribute, directory)
    server = member(data_dir, "--wal-dir", wal_dir).run()
    assert server.stop() == 0
    assert copied_paths(data_dir) + copied_paths(wal_dir) == []
    assert not is_in_place(data_dir.parent) and not is_in_place(btrfs)
    assert COPY_WARNING not in server.log_text()


@pytest.mark.parametrize("obstacle", ["other files", "another owner"])
def test_a_directory_of_somebody_else_keeps_its_attributes(btrfs, member, obstacle):
    data_dir, wal_dir = directories = btrfs / "data", btrfs / "wal"
    for directory in directories:
        directory.mkdir()
        if obstacle == "other files":
            (directory / "notes").touch()
        else:
            os.chown(directory, NOBODY, NOBODY)
    server = member(data_dir, "--wal-dir", wal_dir, wrapper=["setpriv", "--bounding-set=-fowner"]).run()
    assert server.stop() == 0
    assert not any(map(is_in_place, directories))
    assert copied_paths(data_dir / "member") == []
    assert {is_in_place(segment) for segment in wal_dir.glob("*.wal")} == {True}


def test_a_store_that_copies_on_write_is_named_until_it_is_converted(btrfs, member, tmp_path):
    original = member(tmp_path / "original").run()
    original.put("key")
    assert original.stop() == 0
    run("cp", "-a", original.data_dir, btrfs / "old")
    old = member(btrfs / "old").run()
    assert old.stop() == 0
    assert COPY_WARNING in old.log_text()

    (btrfs / "new").mkdir()
    run("chattr", "+C", btrfs / "new")
    run("cp", "-a", "--reflink=never", f"{old.data_dir}/.", btrfs / "new")
    new = member(btrfs / "new").run()
    assert new.get("key") and COPY_WARNING not in new.log_text()


@pytest.mark.parametrize("kind", ["snapshot", "backup"])
def test_restored_directories_do_not_copy_on_write(btrfs, member, tmp_path, kind):
    url = (tmp_path / "backup").as_uri()
    original = member(tmp_path / "original", "--backup-url", url).run()
    revision = original.put("key")
    until(lambda: original.metric("revgate_backup_revision") >= revision, "the backup has the key")
    run(REVGATE, "snapshot", "save", snapshot := tmp_path / "snapshot", "--endpoint", original.url)
    assert original.stop() == 0
    source = [snapshot] if kind == "snapshot" else [url]
    run(REVGATE, kind, "restore", *source, "--data-dir", btrfs / "data", "--wal-dir", btrfs / "wal")
    assert copied_paths(btrfs / "data") + copied_paths(btrfs / "wal") == []


def test_a_repair_makes_files_that_do_not_copy_on_write(btrfs, member, tmp_path):
    damaged, *_ = members = [member(tmp_path / name) for name in "abc"]
    form_cluster(members)
    start_all(members)
    value = random.Random(1).randbytes(100)
    damaged.put("key", value)
    until((damaged.data_dir / "member/members.json").exists, "the member has stored the list of members")
    assert damaged.stop() == 0
    run("cp", "-a", damaged.data_dir, btrfs / "data")
    damaged.data_dir = btrfs / "data"
    data_file = damaged.data_dir / "member/snap/db"
    data_file.write_bytes(data_file.read_bytes().replace(value, bytes(len(value))))
    assert not is_in_place(data_file)

    damaged.start().wait_ready(lambda: "repaired this member" in damaged.log_text())
    assert damaged.get("key").value == value
    assert damaged.stop() == 0
    assert copied_paths(damaged.data_dir / "member") == []


@pytest.mark.parametrize("source", [["ramfs"], ["tmpfs", "-o", "size=0"]], ids=["ramfs", "tmpfs"])
def test_a_volume_without_a_size_is_not_full(mount, member, source):
    volume = mount("-t", *source, "none")
    assert os.statvfs(volume).f_blocks == 0
    server = member(volume / "data", "--compact-before-full").run()
    for number in range(40):
        server.put("key", random.Random(number).randbytes(200_000))
    assert server.hash()[1] == 0, "nothing must be compacted"
    report = server.report()
    assert [each for each in report["findings"] if re.search("disk_|filling|retention", each["code"])] == []
    assert report["member"]["disk_free_bytes"] is None
    checks = {check["name"]: check for check in report["cluster"]["checks"]}
    assert checks["space"]["outcome"] == "not_checked"
    assert "enough space" not in json.dumps(report)
    assert [server.metric(re.escape(f'revgate_disk_full{{file="{file}"}}')) for file in ("db", "wal")] == [0, 0]


def test_a_small_volume_with_a_size_is_nearly_full(mount, member):
    report = member(mount("-t", "tmpfs", "-o", "size=16m", "none") / "data").run().report()
    assert "disk_low" in [finding["code"] for finding in report["findings"]]
    assert "space" not in [check["name"] for check in report["cluster"]["checks"]]


def test_interrupted_system_calls_are_repeated(member, tmp_path):
    calls = "fallocate,fstatfs,flock,fsync,fdatasync,ftruncate,/^rename,/^mkdir,/^unlink"
    trace = tmp_path / "trace"
    # Every other call of each kind fails in each thread, beginning with the first.
    strace = [
        "strace",
        "-f",
        "--seccomp-bpf",
        f"-o{trace}",
        f"--trace={calls}",
        f"--inject={calls}:error=EINTR:when=1+2",
    ]
    # The member would outlive a killed strace.
    server = member(tmp_path / "data", wrapper=[*strace, "setpriv", "--pdeathsig=KILL"])
    for start in range(2):
        server.run()
        assert len(server.records(keys_only=True)) == 20 * start
        for number in range(20):
            revision = server.put(f"{start}/{number}", random.Random(number).randbytes(200_000))
        server.compact(revision)
        server.call("maintenance/defragment")
        os.kill(int((server.data_dir / "member/lock").read_text()), signal.SIGTERM)
        assert server.child.wait(WAIT_SECONDS_MAX) == 0, server.log_text()
    assert "Interrupted" not in server.log_text()
    injected = set(re.findall(r"(\w+)(?:\(| resumed>).*INJECTED", trace.read_text()))
    assert injected >= {"fallocate", "fstatfs", "flock", "fsync", "fdatasync", "ftruncate"}
