"""Records the stores of a release. Each archive has the files, and `expected.json` with the flags and the content."""

import contextlib
import json
import shutil
import tarfile

import content
from member import PEER_PORT, Member, loopback_address, run

FLAGS = [
    "--advertise-client-urls=http://client.invalid:2379",
    "--bcrypt-cost=4",
    "--nospace-disarm=manual",
    "--wal-segment-bytes=262144",
]
NO_COMMITS = ["--backend-batch-interval=1h", "--backend-batch-limit=1000000"]
AS_ROOT = "--user=root:password of root"


def pack(directory, release, members, expected):
    """Writes the archive. `members` has the flags for each data dir."""
    (directory / "expected.json").write_text(json.dumps({"members": members, **expected}, indent=1))
    for file in filter(lambda path: path.is_file(), directory.rglob("*")):
        assert bytes(directory.parent) not in file.read_bytes(), f"{file} contains a temporary path"

    def without_owner(entry):
        return entry.replace(uid=0, gid=0, uname="", gname="", mtime=0, deep=False)

    with tarfile.open(release / f"{directory.name}.tar.gz", "w:gz", format=tarfile.PAX_FORMAT) as archive:
        for path in sorted(directory.iterdir()):
            archive.add(path, path.name, filter=without_owner)


@contextlib.contextmanager
def running(program, directory, members):
    """Starts a member for each data dir in `members`."""
    directory.mkdir(exist_ok=True)
    with contextlib.ExitStack() as stack:
        started = [stack.enter_context(Member(program, directory / name, flags)) for name, flags in members.items()]
        for member in started:
            member.wait_until_ready()
        yield started


def record_export(program, member, directory, release):
    directory.mkdir()
    (directory / "export.jsonl").write_text(run(program, directory, "export", "", f"--endpoint={member.url}", AS_ROOT))
    member.log_in("root")
    expected = {"kvs": member.call("kv/range", **content.ALL_KEYS)["kvs"], "leases": list(map(str, content.LEASES))}
    pack(directory, release, {}, expected)


def record_stopped_and_snapshot(program, work, release):
    stopped, snapshot, members = work / "stopped", work / "snapshot", {"default": FLAGS}
    snapshot.mkdir()
    with running(program, stopped, members) as (member,):
        compacted = content.write_first_half(member)
        content.write_second_half(member)
        expected = content.read(member, compacted)
        run(program, snapshot, "snapshot", "save", "snapshot.db", f"--endpoint={member.url}", AS_ROOT)
        record_export(program, member, work / "export", release)
        member.stop()
    pack(stopped, release, members, expected)

    run(program, snapshot, "snapshot", "restore", "snapshot.db", "--keep-revision", "--data-dir=default")
    with running(program, snapshot, members) as (member,):
        restored = content.read(member, compacted)
    assert restored["watch"] == expected["watch"]
    shutil.rmtree(snapshot / "default")
    pack(snapshot, release, members, restored)


def record_killed(program, killed, release, flags):
    members = {"default": flags}
    with running(program, killed, members) as (member,):
        compacted = content.write_first_half(member)
        member.stop()
    with running(program, killed, {"default": flags + NO_COMMITS}) as (member,):
        content.write_second_half(member)
        expected = content.read(member, compacted)
    assert content.LAST_VALUE.encode() not in (killed / "default/member/snap/db").read_bytes()
    # The links of --wal-dir name the last known directories. A start compares only their numbers.
    for link in (*killed.rglob("wal-dir"), *killed.rglob("data-dir")):
        link.write_text(link.read_text().replace(str(killed.resolve()), "/nonexistent"))
    pack(killed, release, members, expected)


def cluster_flags():
    urls = {f"m{number}": f"http://{loopback_address()}:{PEER_PORT}" for number in range(3)}
    shared = [*FLAGS, "--initial-cluster=" + ",".join(f"{name}={url}" for name, url in urls.items())]
    return {
        name: [*shared, f"--name={name}", f"--listen-peer-urls={url}", f"--initial-advertise-peer-urls={url}"]
        for name, url in urls.items()
    }


def record_cluster(program, work, release):
    """Records a follower that was stopped and lacks the second half, and two members that were killed."""
    cluster, members = work / "cluster", cluster_flags()
    with running(program, cluster, members) as started:
        # The test listens on this address, so a member that replays the change dials no other program.
        url = members["m0"][-1].split("=")[1].replace(f":{PEER_PORT}", f":{PEER_PORT + 1}")
        added = started[0].call("cluster/member/add", peerURLs=[url], isLearner=True)
        started[0].call("cluster/member/remove", ID=added["member"]["ID"])
        compacted = content.write_first_half(started[0])
        started[0].log_in("root")
        leader = started[0].call("maintenance/status")
        follower, other = started[1:3]
        follower.log_in("root")
        if follower.call("maintenance/status")["header"]["member_id"] == leader["leader"]:
            follower = other
        follower.stop()
        content.write_second_half(started[0])
        expected = content.read(started[0], compacted)
    pack(cluster, release, members, expected)


def record(program, work, release):
    record_stopped_and_snapshot(program, work, release)
    record_killed(program, work / "killed", release, FLAGS)
    record_killed(program, work / "wal_dir", release, [*FLAGS, "--wal-dir={dir}/log"])
    record_cluster(program, work, release)
