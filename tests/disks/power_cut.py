"""After a power failure on a real file system, the store starts without help and has every acknowledged write.

Records one life of a store, and starts it from the disks as they were at random moments of each phase. In a cluster,
all members lose power together. Exits with 1 after a failed cut, as it must with --flag=--unsafe-no-fsync.
"""

import argparse
import collections
import contextlib
import random
import signal
import sys
import threading
import time

from disks.stores import Load, Server, servers, start, value_of
from disks.volume import Volume, run, workshop
from kit.client import unb64
from kit.launcher import Unavailable, form_cluster

SMALL = ["--wal-segment-bytes=2000000", "--max-wals=1", "--snapshot-count=500", "--reclaim-free-bytes=1MiB"]
PROBE = {"key": "cHJvYmU=", "value": "eA=="}
ALL_KEYS = {"key": "ay8=", "range_end": "azA="}


class Life:
    """The life of a store. `moments` has the positions of all volumes at which each phase was seen."""

    def __init__(self, members):
        self.members, self.loads, self.phase = members, [], "first start"
        self.moments = collections.defaultdict(list)
        observer = threading.Thread(target=self.observe, daemon=True)
        observer.start()
        self.live()
        self.phase = None
        observer.join()

    def positions(self):
        return tuple(member.volume.position() for member in self.members)

    def observe(self):
        recent, segments = [], set()
        while phase := self.phase:
            if (moment := self.positions()) == self.positions() and [moment] != recent[-1:]:
                recent = [*recent[-5:], moment]
                self.moments[phase].append(moment)
                if new := set(self.members[0].data_dir.glob("member/wal/*.wal")) - segments:
                    self.moments["rollover"] += recent if segments else []
                    segments |= new
            time.sleep(0.0005)

    def load(self, size, **options):
        folder = f"k/{len(self.loads)}/"

        def key(number):
            return f"{folder}{number}" if number % 10 == 0 else f"{folder}hot{number % 200}"

        self.loads.append(Load(self.members[0], size, key=key, mark=self.positions, **options))
        return self.loads[-1]

    def live(self):
        first, last = self.members[0], self.members[-1]
        start(self.members)
        self.load(256, clients=1, total=3).finish()
        self.phase = "writes"
        self.load(3_001, clients=16, total=3_000).finish()
        steady = self.load(700, clients=8, rate=100)
        self.phase = "compaction"
        first.compact_all()
        self.phase = "shrinking"
        first.wait_ready(lambda: "unused space reclaimed" in first.log_text())
        if last is not first:
            last.kill()
            first.wait_ready(lambda: first.call("kv/put", **PROBE))
        self.phase = "writes"
        self.load(9_000, clients=16, total=1_500).finish()
        self.phase = "compaction"
        first.compact_all()
        self.phase = "defragment"
        first.call("maintenance/defragment")
        if last is not first:
            self.phase = "writes"
            self.load(700, clients=16, total=1_000).finish()
        self.phase = "start after kill" if last is first else "catch-up"
        if last is first:
            last.kill()
        last.start().wait()
        steady.finish(0)
        self.load(256, clients=1, total=3).finish()
        self.phase = "stop"
        for member in self.members:
            member.stop()

    def acknowledged(self, moment):
        """Returns the number of the last put of each key that was acknowledged before a moment."""
        puts = ((load, put) for load in self.loads for put in load.done)
        earlier = [(load, put) for load, put in puts if all(map(int.__le__, put.mark, moment, strict=True))]
        return {load.key(put.number): put.number for load, put in earlier}


class Trial:
    def __init__(self, options, root):
        self.options, self.root, self.chance = options, root, random.Random(options.seed)
        self.command = [options.revgate, "serve", *SMALL, *options.flag]
        self.tried, self.failed = collections.Counter(), collections.Counter()

    def judge(self, phase, check, *arguments):
        self.tried[phase] += 1
        try:
            check(*arguments)
        except (AssertionError, Unavailable) as error:
            self.failed[phase] += 1
            print(f"{phase}: {error}", flush=True)

    def verify(self, members, expected):
        try:
            start(members)
            for member in members:
                member.wait_ready(lambda member=member: member.call("kv/put", **PROBE))
                pairs = member.call("kv/range", **ALL_KEYS).get("kvs", [])
                found = {unb64(it["key"]).decode(): unb64(it["value"]) for it in pairs}
                lost = [key for key, number in expected.items() if key not in found or int(found[key][:12]) < number]
                assert not lost, f"{len(lost)} of {len(expected)} keys lack an acknowledged write"
                assert all(value == value_of(int(value[:12]), len(value)) for value in found.values()), "wrong values"
                assert not member.call("maintenance/alarm").get("alarms"), "an alarm is raised"
                assert not list(member.data_dir.glob("member.removed*")), f"needed a repair: {member.log_text()}"
        finally:
            for member in members:
                member.stop(signal.SIGKILL)
        for member in members:
            run(self.options.revgate, "check", member.data_dir)

    def cut_store(self, kind, size):
        with servers([self.command] * size, lambda: Volume(self.root, kind, "3000", records=True)) as members:
            volumes, life = [member.volume for member in members], Life(members)
            chosen = sorted(
                (moment, phase)
                for phase, moments in life.moments.items()
                for moment in self.chance.sample(moments, min(len(moments), self.options.cuts))
            )
            cuts = [it.cuts([moment[at] for moment, _ in chosen], self.chance) for at, it in enumerate(volumes)]
            with contextlib.ExitStack() as stack:
                cuts = [stack.enter_context(contextlib.closing(cut)) for cut in cuts]
                for (moment, phase), *disks in zip(chosen, *cuts, strict=True):
                    survivors = list(map(Server.use, members, disks, strict=True))
                    self.judge(f"{kind}, {size} members, {phase}", self.verify, survivors, life.acknowledged(moment))

    def cut_index(self, kind):
        """Cuts the power while the saved key index of a large store reaches the disk, and during the next start."""
        with servers([self.command], lambda: Volume(self.root, kind, records=True)) as [member]:
            volume = member.volume
            start([member])
            load = Load(member, 15_001, clients=16, total=4_600).finish()
            member.stop()
            stopped = volume.position()
            volume.counts()
            written = volume.position()
            assert "loaded the saved key index" in member.start().wait().log_text()
            member.stop()
            volume.counts()
            phases = [(stopped, written), (written, written + 1), (written, volume.position())]
            positions = sorted(self.chance.randrange(*phase) for phase in phases for _ in range(self.options.cuts))
            expected = {load.key(put.number): put.number for put in load.done}
            with contextlib.closing(volume.cuts(positions, self.chance)) as cuts:
                for disk in cuts:
                    self.judge(f"{kind}, saved index", self.verify, [member.use(disk)], expected)

    def cut_tools(self, kind):
        """Cuts the power at the end of each command. Nothing else writes to its volume."""
        revgate, ends = self.options.revgate, []
        with (
            servers([self.command], lambda: Volume(self.root)) as [source],
            Volume(self.root, kind, records=True) as volume,
            contextlib.closing(Server(self.command, volume)) as member,
        ):
            start([source])
            form_cluster([member])
            load = Load(source, 1_000, clients=16, total=500).finish()
            for name in "saved.db", "saved.db.zst":
                run(revgate, "snapshot", "save", volume.path / name, f"--endpoint={source.url}")
                ends += [(volume.position(), name)] * self.options.cuts
            for name in "data", "new/parent/data":
                identity = member.use(volume, name).identity()
                run(revgate, "snapshot", "restore", volume.path / "saved.db", f"--name={member.name}", *identity)
                ends += [(volume.position(), name)] * self.options.cuts
            expected = {load.key(put.number): put.number for put in load.done}
            with contextlib.closing(volume.cuts([position for position, _ in ends], self.chance)) as cuts:
                for (_, name), disk in zip(ends, cuts, strict=True):
                    if name.startswith("saved"):
                        self.judge(f"{kind}, snapshot save", run, revgate, "snapshot", "status", disk.path / name)
                    else:
                        self.judge(f"{kind}, snapshot restore", self.verify, [member.use(disk, name)], expected)


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("revgate")
    parser.add_argument("--fs", default="ext4,xfs,btrfs")
    parser.add_argument("--parts", default="single,cluster,index,tools")
    parser.add_argument("--cuts", type=int, default=1, help="for each phase")
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--flag", action="append", default=[])
    options = parser.parse_args()
    with workshop() as root:
        trial = Trial(options, root)
        for kind in options.fs.split(","):
            for part in options.parts.split(","):
                if part == "tools":
                    trial.cut_tools(kind)
                elif part == "index":
                    trial.cut_index(kind)
                else:
                    trial.cut_store(kind, {"single": 1, "cluster": 3}[part])
                print(f"{kind}, {part}: {trial.failed.total()} of {trial.tried.total()} power cuts failed", flush=True)
    return int(trial.failed.total() > 0 or not trial.tried)


if __name__ == "__main__":
    sys.exit(main())
