"""Runs the scenarios whose name contains one of the arguments, or all of them.

The scenarios mostly wait, so each class runs in its own process.
"""

import io
import sys
import unittest
from concurrent.futures import ProcessPoolExecutor
from pathlib import Path


def run_class(names: list[str]) -> tuple[str, set[str]]:
    """Returns the report, and the names of the failed scenarios."""
    report = io.StringIO()
    result = unittest.TextTestRunner(report, verbosity=2).run(unittest.TestLoader().loadTestsFromNames(names))
    # A subtest refers to its scenario, and a failed fixture has the id `setUpClass (CLASS)`.
    failed = {getattr(test, "test_case", test).id() for test, _ in result.errors + result.failures}
    return report.getvalue(), {name.split()[-1].strip("()") for name in failed}


def main() -> int:
    loader = unittest.TestLoader()
    loader.testNamePatterns = [f"*{word}*" for word in sys.argv[1:]] or None
    modules = loader.discover(str(Path(__file__).parent))
    assert not loader.errors, "\n".join(loader.errors)
    classes = [[test.id() for test in suite] for module in modules for suite in module if suite.countTestCases()]
    assert classes, "no scenario is selected"
    failed: set[str] = set()
    with ProcessPoolExecutor(len(classes)) as pool:
        for report, names in pool.map(run_class, classes):
            print(report, flush=True)
            failed |= names
    for name in sorted(failed):
        print(f"repeat: BACKUP_SCENARIOS={name} .ci/run backup")
    return int(bool(failed))


if __name__ == "__main__":
    sys.exit(main())
