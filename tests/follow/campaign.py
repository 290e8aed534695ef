"""Moves three members of etcd to three of revgate under load, with kills before and during `finish`.

Each round starts empty clusters. Clients write to both sides, watch, renew leases and wait for a lock. The round kills
both leaders, and then finishes the migration with a kill at one of its steps, or without one. The files of a failed
round stay in TMPDIR.
"""

import argparse
import contextlib
import itertools
import math
import random
import re
import shutil
import signal
import sys
import tempfile
import time
import traceback
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from kit.client import refusal, until
from kit.launcher import WAIT_SECONDS_MAX, form_cluster, start_all
from kit.relay import Relay
from servers import SHORT_TIMEOUTS, Etcd, Revgate, Server, leader_of
from workload import Workload

STEPS = ("verify", "hold", "freeze", "import", "take_over")
# Each step with each victim, and a round without a kill after every third.
PLANS = [
    plan
    for step in STEPS
    for plan in ((None, None), (step, "its member"), (step, "etcd's leader"), (step, "all of revgate"))
]
# Makes each step long enough for a kill to land in it.
DELAY_SECONDS = 0.05
# An election must still end well within the TTL of the renewed lease.
UNDISTURBED_TIMEOUTS = "--election-timeout=5000"


def logged_steps(member: Revgate) -> list[str]:
    return re.findall(r'"migration step","step":"(\w+)"', member.log_text())


class Round:
    def __init__(self, folder: Path, stack: contextlib.ExitStack, seed: int, has_relays: bool) -> None:
        def closing(resource):
            return stack.enter_context(contextlib.closing(resource))

        self.folder, self.random = folder, random.Random(seed)
        self.threads = stack.enter_context(ThreadPoolExecutor(1))
        # No call may fail during a `finish` without a kill, so a slow machine must not cause an election there.
        timeouts = SHORT_TIMEOUTS if has_relays else UNDISTURBED_TIMEOUTS
        self.sources = [closing(Etcd(folder / f"etcd-{n}", timeouts)) for n in range(3)]
        form_cluster(self.sources)
        start_all(self.sources)
        self.relays = [closing(Relay(source.port)) for source in self.sources if has_relays]
        urls = ",".join(each.url for each in self.relays or self.sources)
        self.members = [closing(Revgate(folder / f"revgate-{n}", f"--follow={urls}", timeouts)) for n in range(3)]
        for member in self.members if has_relays else []:
            self.relays.append(closing(Relay(member.peer_port)))
            member.peer_url = self.relays[-1].url
        form_cluster(self.members)
        self.load = closing(Workload(self.sources, self.members, seed))
        self.load.write_to_etcd()
        start_all(self.members)
        self.load.use_revgate()

    def kill_leaders(self) -> None:
        sides: list[list[Server]] = self.random.sample([self.sources, self.members], 2)
        for side in sides:
            self.load.wait_for_writes()
            victim = leader_of(side)
            victim.kill()
            self.load.wait_for_writes()
            victim.run()
        for member in self.members:
            until(lambda m=member: m.put("probe"), "each member accepts a write")
        self.load.wait_for_writes()

    def finish_undisturbed(self) -> tuple[str, float]:
        """Returns the longest write through revgate during `finish`."""
        # A write that an election has lost stays open until its timeout, and would count as a pause.
        self.load.wait_for_open_calls()
        began, reconnects = time.monotonic_ns(), self.load.reconnects
        self.random.choice(self.members).finish()
        ended = time.monotonic_ns()
        self.load.wait_for_open_calls()
        self.load.wait_for_writes()
        calls = [call for call in self.load.calls if not call.is_direct and call.ended > began and call.began < ended]
        assert not (errors := [call.error for call in calls if call.error]), f"calls failed during finish: {errors}"
        assert self.load.reconnects == reconnects, "a watch stream ended during finish"
        longest = max(call.ended - call.began for call in calls if call.outcome != "Read") / 1e9
        return f"finish took {(ended - began) / 1e9:.2f} s, the longest write {longest:.3f} s", longest

    def finish_with_a_kill(self, step: str, victim: str) -> str:
        etcd_leader = leader_of(self.sources)
        for relay in self.relays:
            relay.delay_seconds = DELAY_SECONDS
        finishing = self.threads.submit(self.random.choice(self.members).finish)
        deadline = time.monotonic() + WAIT_SECONDS_MAX
        while True:
            has_ended = finishing.done()
            if actor := next((member for member in self.members if step in logged_steps(member)), None):
                break
            assert not has_ended, f"finish ended before the step {step}: {finishing.exception()}"
            assert time.monotonic() < deadline, f"no member has logged the step {step}"
            time.sleep(0.002)
        victims = {"its member": [actor], "etcd's leader": [etcd_leader], "all of revgate": self.members}[victim]
        for each in victims:
            each.child.send_signal(signal.SIGKILL)
        reached = max((name for member in self.members for name in logged_steps(member)), key=STEPS.index)
        for each in victims:
            each.stop(signal.SIGKILL)
        for relay in self.relays:
            relay.delay_seconds = 0
        start_all(victims)
        has_succeeded = finishing.exception() is None
        has_finished = until(self.settled, "exactly one side accepts writes") == "finished"
        assert has_finished or not has_succeeded, "finish succeeded, but the members still follow"
        if not has_finished:
            self.load.wait_for_writes()
            until(self.random.choice(self.members).finish, "a repeated finish succeeds")
        return f"the kill landed in {reached}, and revgate {'took over' if has_finished else 'rolled back'}"

    def settled(self) -> str | None:
        states = {member.migration()["state"] for member in self.members}
        assert "stopped" not in states, [member.migration() for member in self.members]
        if states == {"following"} and self.sources[0].put("probe"):
            return "following"
        return "finished" if states == {"finished"} else None

    def check(self) -> str:
        for member in self.members:
            member.wait_state("finished")
        frozen = until(self.sources[0].revision, "etcd responds")
        self.load.wait_for_writes()
        for source in self.sources:
            until(lambda s=source: "corrupt" in str(refusal(s.put, "probe")), "etcd refuses a write as frozen")
        last = self.load.stop()
        assert until(self.sources[0].revision, "etcd responds") == frozen < last, "etcd changed after the takeover"
        history = self.members[0].history(2, last)
        assert sorted({event.mod_revision for event in history}) == list(range(2, last + 1)), "a revision is missing"
        copied = [event for event in history if event.mod_revision <= frozen]
        assert copied == self.sources[0].history(2, frozen), "etcd's history is not the beginning of revgate's"
        for member in self.members[1:]:
            assert member.history(2, last) == history, f"the history of {member.name} differs"
        for server in self.sources + self.members:
            server.assert_running()
        return self.load.check(history, frozen, self.folder / "history.json")


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=len(PLANS))
    parser.add_argument("--first", type=int, default=0, help="number of the first round, which is also its seed")
    parser.add_argument("--pause-seconds", type=float, default=math.inf, help="limit for a write during finish")
    options = parser.parse_args()
    failures, pauses = 0, []
    plans = itertools.islice(enumerate(itertools.cycle(PLANS)), options.first, options.first + options.rounds)
    for number, (step, victim) in plans:
        folder = Path(tempfile.mkdtemp(prefix=f"follow-{number}-"))
        title = f"round {number}, " + (f"kill of {victim} at {step}" if step else "no kill")
        try:
            with contextlib.ExitStack() as stack:
                current = Round(folder, stack, number, has_relays=bool(step))
                current.kill_leaders()
                current.load.stop_reading_etcd()
                if step:
                    outcome = current.finish_with_a_kill(step, victim)
                else:
                    outcome, pause = current.finish_undisturbed()
                    pauses.append(pause)
                    assert pause < options.pause_seconds, outcome
                print(f"{title}: {outcome}; {current.check()}", flush=True)
            shutil.rmtree(folder)
        except Exception:
            failures += 1
            print(f"{title} failed, its files are in {folder}:\n{traceback.format_exc()}", flush=True)
            limit = f" FOLLOW_PAUSE_SECONDS={options.pause_seconds:g}" if options.pause_seconds < math.inf else ""
            print(f"repeat: FOLLOW_FIRST_ROUND={number} FOLLOW_ROUNDS=1{limit} .ci/run follow_campaign", flush=True)
    print(f"{options.rounds - failures} of {options.rounds} rounds pass")
    if pauses:
        print(f"longest write without a kill: {max(pauses):.3f} s")
    return int(failures > 0)


if __name__ == "__main__":
    sys.exit(main())
