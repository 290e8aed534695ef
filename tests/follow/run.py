"""Runs the scenarios in several processes, because they mostly wait. Prints the servers' logs of those that fail."""

import argparse
import sys
import time
import unittest
from collections.abc import Iterator
from concurrent.futures import ProcessPoolExecutor, as_completed
from pathlib import Path


def flatten(suite: unittest.TestSuite) -> Iterator[unittest.TestCase]:
    for item in suite:
        yield from flatten(item) if isinstance(item, unittest.TestSuite) else [item]


def has_mark(test: unittest.TestCase, mark: str) -> bool:
    return hasattr(getattr(test, test.id().rpartition(".")[2]), mark)


def run(name: str, repeat: str) -> tuple[bool, str]:
    [test] = unittest.defaultTestLoader.loadTestsFromName(name)
    began, result = time.monotonic(), unittest.TestResult()
    test.run(result)
    title = f"{name} ({time.monotonic() - began:.1f} s)"
    if result.wasSuccessful():
        return True, f"passed: {title}"
    errors = [text for _, text in result.errors + result.failures]
    return False, "\n".join([f"failed: {title}", *errors, test.logs, f"repeat: FOLLOW_SCENARIOS={name} {repeat}"])


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("words", nargs="*", help="run only scenarios whose name contains one of these words")
    parser.add_argument("--central", action="store_true", help="run only scenarios that apply to older etcd versions")
    parser.add_argument("--extended", action="store_true", help="run the scenarios in extended_*.py instead")
    parser.add_argument("--short", action="store_true", help="omit the scenarios that are marked as long_only")
    parser.add_argument("--repeat", default=".ci/run follow", help="command to print for a failed scenario")
    parser.add_argument("--jobs", type=int, default=2)
    options = parser.parse_args()
    loader = unittest.TestLoader()
    pattern = "extended_*.py" if options.extended else "test_*.py"
    tests = list(flatten(loader.discover(str(Path(__file__).parent), pattern)))
    assert not loader.errors, "\n".join(loader.errors)
    if options.central:
        tests = [test for test in tests if has_mark(test, "is_central")]
    if options.short:
        tests = [test for test in tests if not has_mark(test, "is_long_only")]
    names = [test.id() for test in tests if any(word in test.id() for word in options.words or [""])]
    assert names, "no scenario is selected"
    passed = 0
    with ProcessPoolExecutor(options.jobs) as pool:
        for future in as_completed([pool.submit(run, name, options.repeat) for name in names]):
            has_passed, report = future.result()
            passed += has_passed
            print(report, flush=True)
    print(f"{passed} of {len(names)} scenarios pass")
    return int(passed < len(names))


if __name__ == "__main__":
    sys.exit(main())
