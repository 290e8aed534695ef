"""Runs the scenarios whose name contains one of the arguments, or all of them."""

import sys
import unittest
from pathlib import Path


def main() -> int:
    loader = unittest.TestLoader()
    loader.testNamePatterns = [f"*{word}*" for word in sys.argv[1:]] or None
    suite = loader.discover(str(Path(__file__).parent))
    assert suite.countTestCases(), "no scenario is selected"
    result = unittest.TextTestRunner(sys.stdout, verbosity=2).run(suite)
    # A subtest refers to its scenario, and a failed fixture has the id `setUpClass (CLASS)`.
    failed = {getattr(test, "test_case", test).id() for test, _ in result.errors + result.failures}
    for name in sorted(failed):
        print(f"repeat: BACKUP_SCENARIOS={name.split()[-1].strip('()')} .ci/run backup")
    return int(not result.wasSuccessful())


if __name__ == "__main__":
    sys.exit(main())
