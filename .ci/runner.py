"""Runs suites of checks, and adds up their results. `tests/README.md` describes the suites.

variables:
  REVGATE_ALLOW_SKIPS=1    lets suites skip what cannot run here, instead of failing
  REVGATE_CI_JOBS=N        runs N suites with servers at a time (1); their time limits may then be too short
  REVGATE_CI_SECONDS=N     limits the time of each suite (1500; 3000 for builds; a day for slow or named suites)
"""

import argparse
import contextlib
import os
import re
import signal
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor, as_completed
from dataclasses import dataclass, field
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
SUITES = ROOT / ".ci/suites"
LOGS = ROOT / "target/ci/logs"
RELEASE = "release"
# Builds and linters leave processors idle, so they run side by side.
SOURCE_JOBS = 2
SUITE_SECONDS_MAX = 1500
# In a fresh clone, the suites of the sources compile all dependencies, and two of them share the processors.
BUILD_SECONDS_MAX = 3000
# A suite that is selected by its name may run for hours, for example with many seeds.
NAMED_SUITE_SECONDS_MAX = 86_400
# The default run must report its result before CI ends it after 90 minutes.
DEFAULT_RUN_SECONDS_MAX = 5280
SHOWN_LINES_MAX = 150
SUMMARY = re.compile(r"(\d+) passed, (\d+) failed, (\d+) skipped")
NOTICES = ("skipped: ", "passed only when repeated: ")

Groups = dict[str, list[str]]


@dataclass
class Result:
    """The outcome of one suite."""

    suite: str
    passed: int = 0
    failed: int = 0
    skipped: int = 0
    seconds: float = 0
    lines: list[str] = field(default_factory=list)


def read_groups() -> Groups:
    """Returns the suites of each group, with nested groups expanded."""
    lines = (line for line in (ROOT / ".ci/groups").read_text().splitlines() if line and not line.startswith("#"))
    members = {name: rest.split() for name, rest in (line.split(":") for line in lines)}

    def expand(name: str) -> list[str]:
        return [suite for member in members[name] for suite in expand(member)] if name in members else [name]

    return {name: expand(name) for name in members}


def select(names: list[str], groups: Groups) -> list[str]:
    """Returns each selected suite once. The former name of a suite is a link to its file."""
    files = [SUITES / f"{suite}.sh" for name in names for suite in groups.get(name, [name])]
    for file in files:
        if not file.is_file():
            sys.exit(f"no suite or group is called {file.stem}; `.ci/run --list` shows the names")
    return list(dict.fromkeys(file.resolve().stem for file in files))


def judge(suite: str, status: int, lines: list[str]) -> Result:
    """Reads the summary of a suite. A suite that fails or ends without its summary counts as at least one failure."""
    summaries = [match for line in lines if (match := SUMMARY.fullmatch(line))]
    passed, failed, skipped = map(int, summaries[-1].groups()) if summaries else (0, 0, 0)
    if failed == 0 and (status != 0 or not summaries):
        failed = 1
        lines = [*lines, f"FAILED: the suite ended early, with exit code {status}"]
    return Result(suite, passed, failed, skipped, lines=lines)


class Runner:
    """Runs each suite in its own process group, with a time limit."""

    def __init__(self, limits: dict[str, float], seconds_max: float) -> None:
        self.limits = limits
        self.started = time.monotonic()
        self.deadline = self.started + seconds_max
        self.process_groups: set[int] = set()

    def run_all(self, suites: list[str], jobs: int) -> list[Result]:
        """Runs suites, and prints each result. Shows the output at once if there is only one suite."""
        is_live = len(suites) == 1
        results = []
        with ThreadPoolExecutor(jobs) as pool:
            try:
                for done in as_completed([pool.submit(self.run, suite, is_live) for suite in suites]):
                    results.append(done.result())
                    self.report(done.result(), is_live)
            except BaseException:
                pool.shutdown(wait=False, cancel_futures=True)
                for group in list(self.process_groups):
                    signal_group(group, signal.SIGTERM)
                raise
        return results

    def run(self, suite: str, is_live: bool) -> Result:
        started = time.monotonic()
        seconds = min(self.limits[suite], self.deadline - started)
        if seconds < 1:
            return Result(suite, failed=1, lines=["FAILED: no time is left for this suite"])
        log = LOGS / f"{suite}.log"
        command = ["timeout", "--verbose", "--kill-after=10", f"{seconds:.0f}", "bash", f".ci/suites/{suite}.sh"]
        with log.open("wb") as output:
            process = subprocess.Popen(
                command, cwd=ROOT, stdin=subprocess.DEVNULL, stdout=output, stderr=output, start_new_session=True
            )
        self.process_groups.add(process.pid)
        tail = subprocess.Popen(["tail", "-n+1", "-f", "-s0.1", f"--pid={process.pid}", log]) if is_live else None
        status = process.wait()
        signal_group(process.pid, signal.SIGKILL)
        self.process_groups.remove(process.pid)
        if tail:
            tail.wait()
        result = judge(suite, status, log.read_text(errors="replace").splitlines())
        result.seconds = time.monotonic() - started
        return result

    def report(self, result: Result, is_live: bool) -> None:
        verdict = "FAILED" if result.failed else "incomplete" if result.skipped else "ok"
        clock = time.monotonic() - self.started
        checks = result.passed + result.failed
        print(f"[{clock:4.0f} s] {verdict}: {result.suite}, {checks} checks in {result.seconds:.0f} s", flush=True)
        if result.failed and not is_live:
            earlier = [line for line in result.lines[:-SHOWN_LINES_MAX] if "FAILED" in line][:SHOWN_LINES_MAX]
            print(*(f"    {line}" for line in earlier + result.lines[-SHOWN_LINES_MAX:]), sep="\n", flush=True)


def signal_group(group: int, number: signal.Signals) -> None:
    with contextlib.suppress(ProcessLookupError):
        os.killpg(group, number)


def positive_variable(name: str, default: int) -> int:
    text = os.environ.get(name) or str(default)
    if not text.isdecimal() or int(text) == 0:
        sys.exit(f"{name} is {text!r}; set it to a positive number")
    return int(text)


def run_selection(names: list[str], groups: Groups) -> list[Result]:
    """Runs the checks of the sources beside the release build, then the suites that need this build."""
    suites = select(names or ["default"], groups)
    long = groups["slow"] + select([name for name in names if name not in groups], groups)
    first = [suite for suite in suites if suite in groups["quick"] + groups["static"]]
    defaults = (
        dict.fromkeys(suites, SUITE_SECONDS_MAX)
        | dict.fromkeys([RELEASE, *first], BUILD_SECONDS_MAX)
        | dict.fromkeys(long, NAMED_SUITE_SECONDS_MAX)
    )
    limits: dict[str, float] = {name: positive_variable("REVGATE_CI_SECONDS", secs) for name, secs in defaults.items()}
    runner = Runner(limits, float("inf") if names else DEFAULT_RUN_SECONDS_MAX)
    jobs = positive_variable("REVGATE_CI_JOBS", 1)

    later = [suite for suite in suites if suite not in [RELEASE, *first]]
    results = runner.run_all([RELEASE] * (first != suites) + first, SOURCE_JOBS)
    if any(result.suite == RELEASE and result.failed for result in results):
        print("not run, because the release build failed:", *later)
        return results
    results += runner.run_all([suite for suite in later if suite not in groups["slow"]], jobs)
    return results + runner.run_all([suite for suite in later if suite in groups["slow"]], 1)


def summarize(results: list[Result]) -> bool:
    """Prints the notices, the failed suites and the totals. Returns true if nothing failed."""
    for result in results:
        for line in result.lines:
            if line.startswith(NOTICES):
                print(line)
        if result.failed:
            print(f"failed: {result.suite} (see {LOGS.relative_to(ROOT)}/{result.suite}.log)")
    failed = sum(result.failed for result in results)
    skipped = sum(result.skipped for result in results)
    print(f"{sum(result.passed for result in results)} passed, {failed} failed, {skipped} skipped")
    return failed == 0


def main() -> int:
    parser = argparse.ArgumentParser(".ci/run", description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("names", nargs="*", metavar="NAME", help="groups or suites; without any, the group `default`")
    parser.add_argument("--list", action="store_true", help="print the groups and their suites")
    arguments = parser.parse_args()
    groups = read_groups()
    if arguments.list:
        for name, suites in groups.items():
            print(f"{name}:", *suites)
        return 0
    LOGS.mkdir(parents=True, exist_ok=True)
    os.environ["CARGO_TERM_COLOR"] = "never"
    if not arguments.names:
        # The default run builds everything once, so the caches for later builds would only fill the disk.
        os.environ.setdefault("CARGO_INCREMENTAL", "0")
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    try:
        return 0 if summarize(run_selection(arguments.names, groups)) else 1
    except KeyboardInterrupt:
        return 130


if __name__ == "__main__":
    sys.exit(main())
