#!/usr/bin/env python3
"""Damages the files of members while clients read and write, and counts wrong responses and unhealed clusters.

A seed fixes the history, the kind of damage, the role and the state of the victim, and the damaged record. Only the
position of pages and the last few writes depend on timing. All files are in TMPDIR, and those of failed seeds stay
there. Times count from the damage.
"""

import argparse
import math
import multiprocessing
import os
import signal
import sys
import time
from collections import Counter
from concurrent.futures import ProcessPoolExecutor, as_completed

from damages import SIZES, STATES, Plan, plan
from trial import Options, Result, run_series

WRONG_LINES_MAX = 3
STOP_SIGNALS = (signal.SIGINT, signal.SIGTERM)
INTERRUPTED = 130


def parse_seeds(text: str) -> list[list[Plan]]:
    """Returns the plans of each cluster. Only seeds that are joined by `+` share one."""
    series: list[list[Plan]] = []
    for part in text.split(","):
        first, _, last = part.partition("-")
        if not last:
            series.append([plan(int(seed)) for seed in part.split("+")])
            if len({SIZES[each.victim] for each in series[-1]}) > 1:
                raise argparse.ArgumentTypeError(f"the seeds {part} need clusters of different sizes")
        elif int(last) < int(first):
            raise argparse.ArgumentTypeError(f"the range {part} is empty")
        else:
            series += ([plan(seed)] for seed in range(int(first), int(last) + 1))
    # The largest clusters come first, so that the jobs end together.
    return sorted(series, key=lambda plans: -SIZES[plans[0].victim])


def spread(samples: list[float | None]) -> str:
    ordered = sorted(sample for sample in samples if sample is not None)
    if not ordered:
        return "-"
    return " / ".join(f"{ordered[math.ceil(share * len(ordered)) - 1]:.2f}" for share in (0.5, 0.95, 1))


def print_result(result: Result, is_verbose: bool) -> None:
    if not (is_verbose or result.has_failed() or result.effect == "undetectable"):
        return
    lines = [f"{'FAILED: ' if result.has_failed() else ''}{result.plan}: {result.effect}, {result.outcome}"]
    lines += result.damages + result.errors
    lines += [f"wrong response: {line}" for line in result.wrong[:WRONG_LINES_MAX]]
    lines += [f"not healed {result.not_healed}"] if result.not_healed else []
    lines += [f"logs and files: {result.kept}"] if result.kept else []
    print("\n    ".join(lines), flush=True)


def print_summary(results: list[Result]) -> None:
    row = "{:<13}{:<11}{:>6}{:>9}{:>10}{:>6}{:>11}{:>9}  {:<24}{}".format
    times = "detection (s)", "repair (s)"
    print("\n" + row("victim", "state", "seeds", "harmless", "unnoticed", "wrong", "not healed", "restarts", *times))
    groups = {
        (victim, state): [result for result in results if (result.plan.victim, result.plan.state) == (victim, state)]
        for victim in SIZES
        for state in STATES
    }
    for names, group in [*groups.items(), (("all", ""), results)]:
        if group:
            effects = Counter(result.effect for result in group)
            counts = (
                sum(len(result.wrong) for result in group),
                sum(result.not_healed is not None for result in group),
                sum(result.exits.total() for result in group),
                spread([result.detection_seconds for result in group]),
                spread([result.repair_seconds for result in group]),
            )
            print(row(*names, len(group), effects["harmless"], effects["unnoticed"], *counts))
    print("Times are median / p95 / max. Unnoticed damage stayed in use or had an effect, but was not reported.\n")
    for victim in SIZES:
        outcomes = Counter(result.outcome for result in results if result.plan.victim == victim)
        for outcome, count in outcomes.most_common():
            print(f"{victim:<13}{count:>5}  {outcome}")
    labels = Counter(label for result in results for label in result.labels)
    print("\ntargets:", ", ".join(f"{label} ({count})" for label, count in sorted(labels.items())))
    print("exit codes before restarts:", dict(sum((result.exits for result in results), Counter[int]())))
    lost = [result.plan.seed for result in results if result.lost_at_log_end]
    print(f"undetectable losses at the end of a killed single member's log: {len(lost)}, seeds {lost}")
    print("responses judged:", sum(result.responses for result in results))
    print("failed seeds:", ",".join(map(str, sorted(r.plan.seed for r in results if r.has_failed()))) or "none")


def interrupt(*_: object) -> None:
    """Unwinds the stack, which ends the members. A second signal must not disturb that."""
    for number in STOP_SIGNALS:
        signal.signal(number, lambda *_: None)
    sys.exit(INTERRUPTED)


def run_in_worker(options: Options, plans: list[Plan]) -> list[Result]:
    try:
        return run_series(options, plans)
    except SystemExit:
        # The executor would catch the exception, and start the next series.
        os._exit(INTERRUPTED)


def run_all(options: Options, series: list[list[Plan]], jobs: int, is_verbose: bool) -> list[Result]:
    for number in STOP_SIGNALS:
        signal.signal(number, interrupt)
    results: list[Result] = []
    with ProcessPoolExecutor(jobs, multiprocessing.get_context("fork")) as pool:
        try:
            for done in as_completed([pool.submit(run_in_worker, options, plans) for plans in series]):
                for result in done.result():
                    print_result(result, is_verbose)
                    results.append(result)
                if any(result.has_failed() for result in done.result()):
                    seeds = "+".join(str(result.plan.seed) for result in done.result())
                    print(f"repeat: .ci/run damage -- --seeds {seeds}", flush=True)
        except BaseException:
            for worker in multiprocessing.active_children():
                worker.terminate()
            raise
    return results


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary", help="the revgate program")
    parser.add_argument("--seeds", type=parse_seeds, required=True, help="such as 0-999, 3,17 or 0+1+4")
    parser.add_argument("--jobs", type=int, default=2, help="clusters that run at the same time (default: 2)")
    parser.add_argument("--heal-seconds", type=float, default=90, help="limit for a report or repair (default: 90)")
    parser.add_argument("--verbose", action="store_true", help="print each seed")
    arguments = parser.parse_args()
    if not os.access(arguments.binary, os.X_OK):
        parser.error(f"{arguments.binary} is not an executable file")
    if arguments.jobs < 1:
        parser.error("--jobs must be at least 1")
    binary = os.path.abspath(arguments.binary)
    options = Options(binary, arguments.heal_seconds)

    started = time.monotonic()
    results = run_all(options, arguments.seeds, arguments.jobs, arguments.verbose)
    print_summary(results)
    cpu_seconds = sum(os.times()[:4]) / len(results)
    print(f"{len(results)} seeds in {time.monotonic() - started:.0f} s, {cpu_seconds:.2f} CPU seconds for each")
    return int(any(result.has_failed() for result in results))


if __name__ == "__main__":
    sys.exit(main())
