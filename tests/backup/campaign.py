"""Writes to three members while leaders die and the bucket fails. Destroys them, and compares restores with a model.

Also prints how long acknowledged writes were missing from the bucket. The seed fixes the choices, but not their timing.
"""

import argparse
import bisect
import contextlib
import datetime
import itertools
import random
import shutil
import signal
import statistics
import tempfile
import time
from collections import defaultdict
from pathlib import Path

from kit.bucket import BUCKET, FAULTS, Minio, Proxy, s3_environment
from kit.client import until
from kit.launcher import form_cluster
from store import REVISION_JUMP_MIN, Backup, Member, leader_of
from workload import Workload

URL = f"s3://{BUCKET}/campaign"
STEP_REVISIONS = 200
# The steps of a round: the fault of the bucket, and true if the leader dies.
STEPS = [(None, True), (None, True), *((fault, False) for fault in FAULTS), ("hang", True), ("refuse", True)]


class Campaign:
    def __init__(self, work: Path, rng: random.Random, resources: contextlib.ExitStack) -> None:
        self.work, self.rng = work, rng
        self.minio = resources.enter_context(contextlib.closing(Minio(work / "minio")))
        self.minio.start_with_bucket()
        self.proxy = resources.enter_context(contextlib.closing(Proxy(self.minio)))
        self.backup = Backup(URL, s3_environment(self.minio.port))
        env = s3_environment(self.proxy.port)
        self.members = [Member(work / f"m{n}", f"--backup-url={URL}", env=env, election_seconds=1) for n in (1, 2, 3)]
        form_cluster(self.members)
        for member in self.members:
            resources.callback(member.start().close)
        self.workload = Workload(self.members, rng)
        self.model = self.workload.model
        self.kills: list[float] = []
        # Each outage lasts until the backup has caught up.
        self.outages: list[tuple[float, float]] = []
        self.recoveries: list[float] = []
        self.destroyed = 0.0
        # The newest revision in the backup.
        self.last = 0

    def write(self, revisions: int) -> None:
        first = self.model.watched + 1
        for number in range(first, first + revisions):
            until(lambda n=number: self.model.watched >= n, f"the store has revision {number}")

    def catch_up(self) -> None:
        target = self.model.watched
        until(lambda: leader_of(self.members).metric("revision") >= target, f"the backup has revision {target}")

    def kill_leader(self) -> None:
        leader = leader_of(self.members)
        leader.kill()
        self.kills.append(time.time())
        leader_of(self.members)

    def step(self, fault: str | None, kills_leader: bool) -> None:
        self.write(self.rng.randint(1, STEP_REVISIONS))
        began = time.time()
        if fault:
            self.proxy.fail(fault)
            until(lambda: self.proxy.faulted_requests, "the fault has hit a request")
            self.write(STEP_REVISIONS)
        if kills_leader:
            self.kill_leader()
        self.proxy.recover()
        recovered = time.time()
        self.catch_up()
        if fault:
            self.outages.append((began, time.time()))
            self.recoveries.append(time.time() - recovered)
        # A restart empties the journal. If that member were elected before the backup has caught up, a gap is allowed.
        for member in self.members:
            if not member.child:
                member.run()

    def run(self, rounds: int) -> None:
        self.backup.wait_for(1)
        with self.workload.running():
            for _ in range(rounds):
                for step in self.rng.sample(STEPS, len(STEPS)):
                    self.step(*step)
            until(lambda: self.workload.compactions, "the history is compacted")
            self.write(self.rng.randint(STEP_REVISIONS, 2 * STEP_REVISIONS))
            for member in self.members:
                member.assert_running()
                member.child.send_signal(signal.SIGKILL)
            self.destroyed = time.time()
        self.proxy.drain()
        for member in self.members:
            shutil.rmtree(member.data_dir)
        self.model.check_acknowledgements()

    def check_restores(self, count: int) -> None:
        self.backup.command("verify")
        assert len(self.backup.timelines()) == 1, self.backup.timelines()
        ranges = self.backup.ranges()
        assert len(ranges) == 1 and ranges[0][0] == 1, f"the backup has a gap: {ranges}"
        self.last = ranges[0][1]
        newest = min(self.last, self.model.watched)
        self.check_restore(newest, False, *(["--revision", newest] if newest < self.last else []))
        for index in range(count - 1):
            flags = ["--keep-revision"] if self.rng.random() < 0.5 else []
            number = 2 + int(self.rng.random() * (newest - 2))
            if index % 2:
                self.check_restore(number, True, "--revision", number, *flags)
                continue
            # The millisecond of a change and the one before it are the edges.
            offset = self.rng.choice((-1, 0, self.rng.randrange(1000)))
            first, final = self.model.revisions[2].milliseconds, self.model.revisions[newest].milliseconds
            at = max(first, min(self.model.revisions[number].milliseconds + offset, final - 1))
            text = (datetime.datetime(1970, 1, 1) + datetime.timedelta(milliseconds=at)).isoformat(
                timespec="milliseconds"
            )
            self.check_restore(self.model.revision_at(at), False, "--at", f"{text}Z", *flags)

    def check_restore(self, number: int, is_complete: bool, *flags: object) -> None:
        with self.backup.restored(self.work / "restored", *flags) as member:
            if "--keep-revision" not in flags:
                assert member.revision() >= self.last + REVISION_JUMP_MIN, f"the revision is only {member.revision()}"
            facts, pairs, current = member.facts(), member.pairs(number), member.pairs()
            # On a slow machine, restored leases expire before they are listed.
            facts |= {("lease", pair.lease) for key, pair in pairs.items() if key not in current}
        differences = self.model.differences(number, pairs, facts, is_complete)
        assert not differences, "\n".join([f"restore {flags} differs from revision {number}:", *differences[:20]])
        shutil.rmtree(member.data_dir)

    def arrivals(self) -> list[tuple[float, int]]:
        """Returns the time of each upload, and the newest revision that could be restored after it."""
        copy = self.work / "copy"
        stored, found = set(self.minio.paths("campaign")), []
        for upload in sorted(self.proxy.uploads, key=lambda upload: upload.time):
            if upload.path in stored:
                file = copy / upload.path.removeprefix(f"/{BUCKET}/campaign/")
                file.parent.mkdir(parents=True, exist_ok=True)
                file.write_bytes(self.minio.request("GET", upload.path))
                found.append((upload.time, Backup(copy.as_uri()).last_revision()))
        return found

    def report(self) -> None:
        times, revisions = zip(*self.arrivals(), strict=True)
        reached = list(itertools.accumulate(revisions, max))
        delays = defaultdict(list)
        for ack in self.model.acknowledgements:
            index = bisect.bisect_left(reached, ack.revision)
            arrived = times[index] if index < len(times) else self.destroyed
            if index == len(times):
                kind = "lost with the cluster"
            elif any(began <= arrived and ack.received <= ended for began, ended in self.outages):
                continue
            elif any(ack.sent <= kill <= arrived for kill in self.kills):
                kind = "across a leader's death"
            else:
                kind = "steady state"
            delays[kind].append(arrived - ack.received)
        print(
            f"{self.model.watched} revisions, {self.workload.compactions} compactions, {len(self.kills)} leaders killed"
        )
        print(f"{len(self.outages)} outages; the backup caught up at most {max(self.recoveries):.2f} s after their end")
        print("time from the acknowledgement until the write is in the working bucket:")
        for kind, values in delays.items():
            print(f"  {kind}: {len(values)} writes, median {statistics.median(values):.2f} s, max {max(values):.2f} s")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seed", type=int, required=True)
    parser.add_argument("--rounds", type=int, required=True)
    parser.add_argument("--restores", type=int, required=True)
    options = parser.parse_args()
    work = Path(tempfile.mkdtemp(prefix="backup-campaign-"))
    print(f"seed {options.seed}; after a failure, the files stay in {work}", flush=True)
    try:
        with contextlib.ExitStack() as resources:
            campaign = Campaign(work, random.Random(options.seed), resources)
            campaign.run(options.rounds)
            campaign.report()
            campaign.check_restores(options.restores)
    except Exception:
        size = f"BACKUP_ROUNDS={options.rounds} BACKUP_RESTORES={options.restores}"
        print(f"repeat: BACKUP_SEED={options.seed} {size} .ci/run backup", flush=True)
        raise
    print(f"{options.restores} restores equal the model")
    shutil.rmtree(work)


if __name__ == "__main__":
    main()
