"""Three members, their faults, and their CPU time. Blocking calls run on threads, so that the clients continue."""

import asyncio
import json
import os
import signal
import subprocess
from pathlib import Path

from kit.client import Client, until
from kit.launcher import WAIT_SECONDS_MAX, Member, form_cluster, start_all

REVGATE = os.environ["REVGATE"]


def run(*command: object, may_fail: bool = False) -> str:
    done = subprocess.run(list(map(str, command)), capture_output=True, text=True, timeout=WAIT_SECONDS_MAX)
    assert may_fail or done.returncode == 0, done
    return done.stdout


def feature_level(member: Member) -> int:
    def read() -> int:
        # The exit code also reports warnings, such as a slow disk.
        status = run(member.command[0], "status", "--json", f"--endpoint={member.url}", may_fail=True)
        return json.loads(status)["upgrade"]["feature_level"]

    return until(read, "the status has a level", interval=0.2, tolerate=(ValueError, KeyError, TypeError))


def wait_for_level(members: list[Member], level: int) -> None:
    until(lambda: all(feature_level(member) >= level for member in members), f"the level is {level}", interval=0.2)


class Cluster:
    def __init__(self, program: str, directory: Path, *flags: str) -> None:
        self.members = [Member([program, "serve", *flags], directory / name) for name in ("a", "b", "c")]
        form_cluster(self.members)
        # The CPU time of each running member when it became ready. A start reads the whole store, so it is left out.
        self.ready_cpu: dict[Member, float] = {}
        self.ended_cpu = 0.0
        self.disturbed: Member | None = None

    def start(self) -> None:
        start_all(self.members)
        self.ready_cpu = {member: member.cpu_seconds() for member in self.members}

    def close(self) -> None:
        for member in self.members:
            member.close()

    def healthy(self) -> list[Member]:
        return [member for member in self.members if member is not self.disturbed]

    def cpu_seconds(self) -> float:
        return self.ended_cpu + sum(member.cpu_seconds() - ready for member, ready in self.ready_cpu.items())

    async def leader(self) -> Member:
        def find() -> Member | None:
            # The metrics need no login.
            return next((each for each in self.members if Client(each.port).metric("etcd_server_is_leader")), None)

        return await asyncio.to_thread(until, find, "a member leads")

    async def restart(self, member: Member, how: signal.Signals, seconds: float = 0, program: str = "") -> None:
        member.assert_running()
        self.disturbed = member
        self.ended_cpu += member.cpu_seconds() - self.ready_cpu.pop(member)
        code = await asyncio.to_thread(member.stop, how)
        assert how == signal.SIGKILL or code == 0, member.failure(f"stopped with exit code {code}")
        await asyncio.sleep(seconds)
        member.command[0] = program or member.command[0]
        await asyncio.to_thread(member.run)
        self.ready_cpu[member], self.disturbed = member.cpu_seconds(), None

    async def pause(self, member: Member, seconds: float) -> None:
        self.disturbed = member
        member.child.send_signal(signal.SIGSTOP)
        await asyncio.sleep(seconds)
        member.child.send_signal(signal.SIGCONT)
        self.disturbed = None
