"""Compares three-member clusters with default flags at several round trip times. Prints a Markdown table.

    benches/run slow_network --etcd "$(.ci/fetch-etcd)" --revgate revgate=target/release/revgate

Each cluster is first idle, then serves sequential requests, and then loses its leader to SIGKILL several times.
Only the traffic between members is delayed. After a kill, the survivors are polled every 25 ms and receive a put every
50 ms, which limits the resolution. The exit code is 1 if a measurement is incomplete.
"""

import argparse
import contextlib
import itertools
import math
import random
import shutil
import signal
import statistics
import sys
import tempfile
import time
from collections import defaultdict
from collections.abc import Callable
from dataclasses import dataclass, field
from multiprocessing.pool import ThreadPool
from pathlib import Path

from infrastructure.delay_proxy import spawn
from infrastructure.delayed_cluster import Client, Cluster, Member, Unavailable, wait_for

# Below this round trip, the CPU time and the syncs of other clusters would show in the latencies.
SHORT_ROUND_TRIP_MS = 10
# Requests are cheap at a short round trip, and their latency varies more.
SHORT_ROUND_TRIP_BATCHES = 10
PUT_INTERVAL_SECONDS = 0.05
NEW_LEADER, FIRST_PUT = "kill to new leader", "kill to first put"
REQUESTS = {"put": Client.put, "get": Client.get}
ROLES = ["leader", "follower"]
COLUMNS = [NEW_LEADER, FIRST_PUT, *(f"{request} on {role}" for request in REQUESTS for role in ROLES)]


@dataclass(frozen=True)
class Settings:
    programs: dict[str, list[str]]
    round_trips_ms: list[float]
    idle_seconds: float
    kills: int
    requests: int
    timeout_seconds: float


@dataclass
class Trial:
    """The measurements of one program at one round trip."""

    program: str
    round_trip_ms: float
    cluster: Cluster
    settings: Settings
    idle_terms: int | None = None
    # Durations by column. A failure counts as infinite, so that it cannot improve a median.
    seconds: defaultdict[str, list[float]] = field(default_factory=lambda: defaultdict(list))
    problems: list[str] = field(default_factory=list)

    def run(self, phase: str, measure: Callable[[Trial], None]) -> None:
        try:
            measure(self)
        except Unavailable as error:
            self.problems.append(f"{phase}: {error}")

    def settle(self) -> Member:
        return self.cluster.settle(self.settings.timeout_seconds)

    def term(self) -> int:
        return wait_for(self.cluster.term, self.settings.timeout_seconds, "no status from all members")


def measure_start(trial: Trial) -> None:
    trial.settle()


def measure_idle(trial: Trial) -> None:
    """Also runs without a leader, because failed elections can raise the term."""
    before = trial.term()
    time.sleep(trial.settings.idle_seconds)
    trial.idle_terms = trial.term() - before


def measure_latency(trial: Trial) -> None:
    leader = trial.settle()
    term = trial.term()
    for role, member in zip(ROLES, [leader, random.choice(trial.cluster.without(leader))], strict=True):
        with contextlib.closing(Client(member.port)) as client:
            client.status()  # Keeps the connection setup out of the first sample.
            for name, request in REQUESTS.items():
                samples = trial.seconds[f"{name} on {role}"]
                for _ in range(trial.settings.requests):
                    start = time.monotonic()
                    try:
                        request(client)
                    except Unavailable:
                        samples.append(math.inf)
                        raise
                    samples.append(time.monotonic() - start)
    if trial.term() != term:
        raise Unavailable("the term changed, so the roles may have changed too")


def measure_failovers(trial: Trial) -> None:
    for _ in range(trial.settings.kills):
        trial.settle()
        # A real crash is not aligned with the last write or with the heartbeat timer.
        time.sleep(random.random())
        leader = wait_for(trial.cluster.agreed_leader, trial.settings.timeout_seconds, "no leader")
        measure_failover(trial, leader)
        leader.start()


def measure_failover(trial: Trial, leader: Member) -> None:
    survivors, timeout = trial.cluster.without(leader), trial.settings.timeout_seconds
    successes: list[float] = []
    elected = math.inf

    def put(member: Member) -> None:
        with contextlib.suppress(Unavailable):
            member.put()
            successes.append(time.monotonic())

    def keep_putting() -> None:
        # A put that was forwarded to the dead leader can hang for seconds, so the next one does not wait for it.
        for member in itertools.cycle(survivors):
            if successes or time.monotonic() > killed + timeout:
                return
            spawn(put, member)
            time.sleep(PUT_INTERVAL_SECONDS)

    def election_time() -> float | None:
        return time.monotonic() if any(member.status().is_leader for member in survivors) else None

    killed = time.monotonic()
    leader.kill()
    writer = spawn(keep_putting)
    try:
        elected = wait_for(election_time, timeout, "no new leader")
    finally:
        writer.join()
        trial.seconds[NEW_LEADER].append(elected - killed)
        trial.seconds[FIRST_PUT].append(min(successes, default=math.inf) - killed)
    if not successes:
        raise Unavailable(f"no successful put within {timeout:g} s")


def run_together(trials: list[Trial], phase: str, measure: Callable[[Trial], None]) -> None:
    # Unlike those of concurrent.futures, the threads of this pool do not delay the exit after an interrupt.
    with ThreadPool(len(trials)) as pool:
        pool.map(lambda trial: trial.run(phase, measure), trials, chunksize=1)


def run_wave(settings: Settings, round_trips_ms: list[float]) -> list[Trial]:
    """Measures all programs at the given round trips. All clusters finish a phase before the next phase starts."""

    def announce(phase: str) -> None:
        print(f"{', '.join(f'{ms:g}' for ms in round_trips_ms)} ms: {phase}", file=sys.stderr)

    with contextlib.ExitStack() as resources:
        trials = []
        for round_trip_ms, (program, command) in itertools.product(round_trips_ms, settings.programs.items()):
            directory = Path(resources.enter_context(tempfile.TemporaryDirectory(prefix="slow-network-")))
            cluster = Cluster(command, round_trip_ms / 1000, directory, resources)
            trials.append(Trial(program, round_trip_ms, cluster, settings))
        for phase, measure in [("start", measure_start), ("idle", measure_idle)]:
            announce(phase)
            run_together(trials, phase, measure)
        started = [trial for trial in trials if not trial.problems]
        if not started:
            return trials
        announce("latency")
        if min(round_trips_ms) < SHORT_ROUND_TRIP_MS:
            # The clusters take turns, so a change in the speed of the machine affects all of them.
            for trial in started * SHORT_ROUND_TRIP_BATCHES:
                if not trial.problems:
                    trial.run("latency", measure_latency)
        else:
            run_together(started, "latency", measure_latency)
        announce("kills")
        run_together(started, "kills", measure_failovers)
    return trials


def format_duration(seconds: float) -> str:
    return "failed" if math.isinf(seconds) else f"{seconds * 1000:.{1 if seconds < 0.1 else 0}f}"


def format_cell(samples: list[float]) -> str:
    if not samples:
        return "no data"
    median, low, high = (format_duration(pick(samples)) for pick in (statistics.median, min, max))
    return f"{median} ({low} to {high})"


def print_report(settings: Settings, trials: list[Trial]) -> None:
    header = ["round trip", "program", f"new terms in {settings.idle_seconds:g} s idle", "kills", *COLUMNS]
    rows = [header, ["---"] * len(header)]
    for trial in trials:
        terms = "no data" if trial.idle_terms is None else str(trial.idle_terms)
        cells = [format_cell(trial.seconds[column]) for column in COLUMNS]
        rows.append([f"{trial.round_trip_ms:g}", trial.program, terms, str(len(trial.seconds[NEW_LEADER])), *cells])
    for row in rows:
        print(f"| {' | '.join(row)} |")
    print(
        f"\nTimes are in ms: median (minimum to maximum). Gets are linearizable. Each latency has {settings.requests} "
        f"samples, or {settings.requests * SHORT_ROUND_TRIP_BATCHES} at round trips below {SHORT_ROUND_TRIP_MS} ms."
    )
    problems = [f"- {t.program} at {t.round_trip_ms:g} ms, {problem}" for t in trials for problem in t.problems]
    if problems:
        print("\nIncomplete measurements:\n", *problems, sep="\n")


def parse_settings() -> Settings:
    parser = argparse.ArgumentParser(
        "benches/run slow_network", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--etcd", metavar="PATH", help="etcd binary")
    parser.add_argument("--revgate", metavar="NAME=PATH", action="append", default=[], help="can be repeated")
    parser.add_argument("--round-trips", metavar="MS", type=float, nargs="+", default=[1, 50, 150, 450])
    parser.add_argument("--idle-seconds", type=float, default=30)
    parser.add_argument("--kills", type=int, default=9, help="leader kills per cluster")
    parser.add_argument("--requests", type=int, default=15, help="samples per latency")
    parser.add_argument("--timeout-seconds", type=float, default=30, help="longest wait for a leader")
    options = parser.parse_args()
    programs = {"etcd": [options.etcd]} if options.etcd else {}
    for argument in options.revgate:
        name, _, path = argument.partition("=")
        if not name or not path or name in programs:
            parser.error(f"--revgate {argument}: expected NAME=PATH with a unique name")
        programs[name] = [path, "serve"]
    if not programs:
        parser.error("at least one of --etcd and --revgate is required")
    for path, *_ in programs.values():
        if not shutil.which(path):
            parser.error(f"{path} is not an executable file")
    if min(*options.round_trips, options.idle_seconds, options.kills, options.requests, options.timeout_seconds) <= 0:
        parser.error("times and counts must be positive")
    round_trips = sorted(set(options.round_trips))
    return Settings(
        programs, round_trips, options.idle_seconds, options.kills, options.requests, options.timeout_seconds
    )


def main() -> int:
    settings = parse_settings()
    # The default action of SIGTERM would leave the members running.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    trials = []
    for _, wave in itertools.groupby(settings.round_trips_ms, lambda ms: ms < SHORT_ROUND_TRIP_MS):
        trials += run_wave(settings, list(wave))
    print_report(settings, trials)
    return 1 if any(trial.problems for trial in trials) else 0


if __name__ == "__main__":
    sys.exit(main())
