"""Runs suites of checks, and adds up their results. `tests/README.md` describes the suites.

A suite runs in its short form, and as SUITE:long in its long form. The arguments after `--` select tests of one
suite, as in `.ci/run space -- -k quota`.

variables:
  REVGATE=PATH             tests this program instead of the release build
  REVGATE_ALLOW_SKIPS=1    lets suites skip what cannot run here, instead of failing
  REVGATE_CI_CACHE=DIR     keeps tools and compiled dependencies there (~/.cache/revgate-ci)
  REVGATE_CI_JOBS=N        runs N suites of the default run at a time (2)
  REVGATE_CI_SECONDS=N     limits the time of each suite (3000 in the default run, else a day)
"""

import argparse
import contextlib
import fcntl
import functools
import os
import re
import shlex
import signal
import subprocess
import sys
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor, as_completed
from dataclasses import dataclass, field
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
SUITES = ROOT / ".ci/suites"
LOGS = ROOT / "target/ci/logs"
RELEASE, DEBUG = "release", "debug"
# One build leaves a processor idle for much of its time, and so does one suite.
JOBS = 2
# This limit only ends a suite that hangs. Without a cache, a build takes half of it.
SUITE_SECONDS_MAX = 3000
# A suite that is selected by its name may run for hours, for example with many seeds.
NAMED_SUITE_SECONDS_MAX = 86_400
# The default run must report its result before CI ends it after 90 minutes.
DEFAULT_RUN_SECONDS_MAX = 5280
SHOWN_LINES_MAX = 150
SUMMARY = re.compile(r"(\d+) passed, (\d+) failed, (\d+) skipped")
# Variables that select what a suite does. The command that repeats a failure needs them too.
SELECTING = re.compile(r"\w+_(SEEDS?|SECONDS|STATES|ROUNDS|WITHOUT|BINARY)|BITFLIPS|REVGATE")
# A suite passes arguments on if its script contains one of these names.
TAKES_ARGUMENTS = re.compile("ARGUMENTS|run_cargo_tests|run_pytest|run_scenarios")

Groups = dict[str, list[str]]


@dataclass
class Result:
    """The outcome of one suite."""

    suite: str
    passed: int = 0
    failed: int = 0
    skipped: int = 0
    seconds: float = 0
    cpu_seconds: float = 0
    lines: list[str] = field(default_factory=list)


def read_groups() -> Groups:
    """Returns the suites of each group, with nested groups expanded."""
    lines = (line for line in (ROOT / ".ci/groups").read_text().splitlines() if line and not line.startswith("#"))
    members = {name: rest.split() for name, rest in (line.split(":", 1) for line in lines)}

    def expand(name: str) -> list[str]:
        return [suite for member in members[name] for suite in expand(member)] if name in members else [name]

    return {name: expand(name) for name in members}


@functools.cache
def scripts() -> dict[str, Path]:
    """Returns the file of each suite. The folder is no part of a suite's name, so two files must not share a name."""
    found: dict[str, Path] = {}
    for file in sorted(SUITES.rglob("*.sh")):
        if (first := found.setdefault(file.stem, file)) != file:
            paths = f"{first.relative_to(ROOT)} and {file.relative_to(ROOT)}"
            sys.exit(f"two suites are called {file.stem}: {paths}; rename one of them")
    return found


def script(suite: str) -> Path:
    """Returns the file of a suite, whose name may end with forms such as `:long`."""
    return scripts()[suite.partition(":")[0]]


def select(names: list[str], groups: Groups) -> list[str]:
    """Returns each selected suite once."""
    suites = []
    for suite in (suite for name in names for suite in groups.get(name, [name])):
        name, colon, form = suite.partition(":")
        if name not in scripts() or (colon and form != "long"):
            sys.exit(f"no suite or group is called {suite}; `.ci/run --list` shows the names")
        if form and not re.search("REVGATE_CI_LONG|short_or_long", script(name).read_text()):
            sys.exit(f"the suite {name} has only one form; run `.ci/run {name}`")
        suites.append(suite)
    return list(dict.fromkeys(suites))


def pass_on(arguments: list[str], suites: list[str]) -> None:
    """Gives arguments to the only selected suite, which reads them as ARGUMENTS."""
    if len(suites) != 1:
        sys.exit(f"the arguments after -- need one suite, but {len(suites)} are selected")
    if not TAKES_ARGUMENTS.search(script(suites[0]).read_text()):
        sys.exit(f"the suite {suites[0]} takes no arguments")
    os.environ["REVGATE_CI_ARGUMENTS"] = "\n".join(arguments)


def judge(suite: str, status: int, lines: list[str]) -> Result:
    """Reads the summary of a suite. A suite that fails or ends without its summary counts as at least one failure."""
    summaries = [match for line in lines if (match := SUMMARY.fullmatch(line))]
    passed, failed, skipped = map(int, summaries[-1].groups()) if summaries else (0, 0, 0)
    if failed == 0 and (status != 0 or not summaries):
        failed = 1
        lines = [*lines, f"FAILED: the suite ended early, with exit code {status}"]
    return Result(suite, passed, failed, skipped, lines=lines)


class Runner:
    """Runs each suite in its own session, with a time limit."""

    def __init__(self, suite_seconds_max: float, seconds_max: float) -> None:
        self.suite_seconds_max = suite_seconds_max
        self.started = time.monotonic()
        self.deadline = self.started + seconds_max
        self.sessions: set[int] = set()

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
                for session in list(self.sessions):
                    signal_session(session, signal.SIGTERM)
                raise
        return results

    def run(self, suite: str, is_live: bool) -> Result:
        started = time.monotonic()
        seconds = min(self.suite_seconds_max, self.deadline - started)
        if seconds < 1:
            return Result(suite, failed=1, lines=["FAILED: no time is left for this suite"])
        log = LOGS / f"{suite}.log"
        command = ["timeout", "--verbose", "--kill-after=10", f"{seconds:.0f}", "bash", str(script(suite))]
        forms = {f"REVGATE_CI_{form.upper()}": "1" for form in suite.split(":")[1:]}
        with log.open("wb") as output:
            process = subprocess.Popen(
                command,
                cwd=ROOT,
                env=os.environ | forms,
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=output,
                start_new_session=True,
            )
        self.sessions.add(process.pid)
        # `timeout` reports the limit first, but signals only its own process group.
        limit = threading.Timer(seconds + 1, signal_session, [process.pid, signal.SIGTERM])
        limit.daemon = True
        limit.start()
        tail = subprocess.Popen(["tail", "-n+1", "-f", "-s0.1", f"--pid={process.pid}", log]) if is_live else None
        _, wait_status, usage = os.wait4(process.pid, 0)
        status = process.returncode = os.waitstatus_to_exitcode(wait_status)
        limit.cancel()
        signal_session(process.pid, signal.SIGKILL)
        self.sessions.remove(process.pid)
        if tail:
            tail.wait()
        result = judge(suite, status, log.read_text(errors="replace").splitlines())
        result.seconds = time.monotonic() - started
        result.cpu_seconds = usage.ru_utime + usage.ru_stime
        return result

    def report(self, result: Result, is_live: bool) -> None:
        verdict = "FAILED" if result.failed else "incomplete" if result.skipped else "ok"
        clock = time.monotonic() - self.started
        checks = result.passed + result.failed
        times = f"{result.seconds:.0f} s ({result.cpu_seconds:.0f} s of CPU)"
        print(f"[{clock:4.0f} s] {verdict}: {result.suite}, {checks} checks in {times}", flush=True)
        if result.failed and not is_live:
            earlier = [line for line in result.lines[:-SHOWN_LINES_MAX] if "FAILED" in line][:SHOWN_LINES_MAX]
            print(*(f"    {line}" for line in earlier + result.lines[-SHOWN_LINES_MAX:]), sep="\n", flush=True)


def signal_session(session: int, number: signal.Signals) -> None:
    """Signals each process group of a session. Each `timeout` in a suite starts another group."""
    groups: set[int] = set()
    for pid in (int(path.name) for path in Path("/proc").glob("[0-9]*")):
        with contextlib.suppress(ProcessLookupError, PermissionError):
            if os.getsid(pid) == session:
                groups.add(os.getpgid(pid))
    # The suite comes first. Otherwise the end of its command starts the clean-up, which the signal then interrupts.
    for group in [session, *groups - {session}]:
        with contextlib.suppress(ProcessLookupError):
            os.killpg(group, number)


def positive_variable(name: str, default: int) -> int:
    text = os.environ.get(name) or str(default)
    if not text.isdecimal() or int(text) == 0:
        sys.exit(f"{name} is {text!r}; set it to a positive number")
    return int(text)


@contextlib.contextmanager
def lock_cache() -> Iterator[None]:
    """Waits for other runs, because they would replace the programs in the cache."""
    home = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache")
    cache = Path(os.environ.get("REVGATE_CI_CACHE") or home / "revgate-ci").resolve()
    os.environ["REVGATE_CI_CACHE"] = str(cache)
    cache.mkdir(parents=True, exist_ok=True)
    with (cache / "lock").open("w") as lock:
        try:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            print(f"waiting for another run that uses {cache}", flush=True)
            fcntl.flock(lock, fcntl.LOCK_EX)
        yield


def run_selection(names: list[str], groups: Groups) -> list[Result]:
    """Runs all compilers and installers first, then the suites of the default run in pairs, then the others alone."""
    suites = select(names or ["default"], groups)
    seconds = positive_variable("REVGATE_CI_SECONDS", NAMED_SUITE_SECONDS_MAX if names else SUITE_SECONDS_MAX)
    runner = Runner(seconds, float("inf") if names else DEFAULT_RUN_SECONDS_MAX)
    jobs = positive_variable("REVGATE_CI_JOBS", JOBS)

    static = [suite for suite in suites if suite in [RELEASE, DEBUG, *groups["static"]]]
    tests = {suite: script(suite).read_text() for suite in suites if suite not in static}
    needs_release = not os.environ.get("REVGATE") and any(script(suite).stem not in groups["cargo"] for suite in tests)
    builds = [RELEASE] * needs_release + [DEBUG] * any(".ci/cargo" in text for text in tests.values())
    setups = [f"{suite}:setup" for suite, text in tests.items() if "end_of_setup" in text]
    results = runner.run_all(list(dict.fromkeys(builds + static + setups)), JOBS)
    if any(result.suite in builds and result.failed for result in results):
        print("not run, because the build failed:", *tests)
        return results
    ended = [result.suite for result in results if result.failed or result.skipped]
    ready = [suite for suite in tests if f"{suite}:setup" not in ended]
    results += runner.run_all([suite for suite in ready if suite in groups["default"]], jobs)
    return results + runner.run_all([suite for suite in ready if suite not in groups["default"]], 1)


def repeat_commands(result: Result) -> list[str]:
    """Returns the commands that a failed suite has printed, or else the command for the whole suite."""
    printed = [line.removeprefix("repeat: ") for line in result.lines if line.startswith("repeat: ")]
    names = [name for name in os.environ if SELECTING.fullmatch(name)]
    return [
        "".join(f"{name}={shlex.quote(os.environ[name])} " for name in names if f"{name}=" not in command) + command
        for command in dict.fromkeys(printed or [f".ci/run {result.suite.removesuffix(':setup')}"])
    ]


def summarize(results: list[Result]) -> bool:
    """Prints the skipped checks, the failed suites and the totals. Returns true if nothing failed."""
    for result in results:
        for line in result.lines:
            if line.startswith("skipped: "):
                print(line)
        if result.failed:
            print(f"failed: {result.suite} (see {LOGS.relative_to(ROOT)}/{result.suite}.log)")
            for command in repeat_commands(result):
                print(f"repeat: {command}")
    failed = sum(result.failed for result in results)
    skipped = sum(result.skipped for result in results)
    print(f"{sum(result.passed for result in results)} passed, {failed} failed, {skipped} skipped")
    return failed == 0


def main() -> int:
    parser = argparse.ArgumentParser(".ci/run", description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("names", nargs="*", metavar="NAME", help="groups or suites; without any, the group `default`")
    parser.add_argument("--list", action="store_true", help="print the groups and their suites")
    end = sys.argv.index("--") if "--" in sys.argv else len(sys.argv)
    arguments = parser.parse_args(sys.argv[1:end])
    groups = read_groups()
    if arguments.list:
        for name, suites in groups.items():
            print(f"{name}:", *suites)
        return 0
    if further := sys.argv[end + 1 :]:
        pass_on(further, select(arguments.names or ["default"], groups))
    if arguments.names == ["quick"]:
        os.environ["REVGATE_CI_OWN_BUILD"] = "1"
    LOGS.mkdir(parents=True, exist_ok=True)
    os.environ["CARGO_TERM_COLOR"] = "never"
    if os.environ.get("CI"):
        # A fresh clone builds everything once, so the caches for later builds would only fill the disk.
        os.environ.setdefault("CARGO_INCREMENTAL", "0")
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    try:
        with lock_cache():
            return 0 if summarize(run_selection(arguments.names, groups)) else 1
    except KeyboardInterrupt:
        return 130


if __name__ == "__main__":
    sys.exit(main())
