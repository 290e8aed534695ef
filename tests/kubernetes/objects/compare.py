"""Stores samples in revgate, and compares their decoded form with the .json file beside each.

Usage: compare.py REVGATE ENDPOINT SAMPLES_MIN FILE...
"""

import json
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from difflib import unified_diff
from functools import partial
from pathlib import Path

DIFFERENCE_LINES_MAX = 20


def normalized(text: bytes) -> list[str]:
    """Returns the lines of an object with sorted keys, and without the resource version, which revgate sets."""
    value = json.loads(text)
    value.get("metadata", {}).pop("resourceVersion", None)
    return json.dumps(value, indent=1, sort_keys=True).splitlines()


def is_equal(revgate: str, endpoint: str, sample: Path) -> bool:
    target = [f"/samples/{sample.name}", "--endpoint", endpoint]
    subprocess.run([revgate, "put", *target], input=sample.read_bytes(), stdout=subprocess.DEVNULL, check=True)
    get = [revgate, "get", *target, "--decode", "--json", "--show-secrets"]
    result = subprocess.run(get, capture_output=True, check=False)
    if result.returncode != 0:
        print(f"{sample.name}: {result.stderr.decode()}")
        return False
    expected, found = normalized(sample.with_suffix(".json").read_bytes()), normalized(result.stdout)
    if found != expected:
        difference = list(unified_diff(expected, found, sample.name, "revgate", lineterm=""))
        print("\n".join(difference[:DIFFERENCE_LINES_MAX]))
    return found == expected


def main() -> None:
    revgate, endpoint, samples_min, *files = sys.argv[1:]
    # A WatchEvent is never stored, and its sample names no kind.
    files = [file for file in files if not file.endswith(".WatchEvent.pb")]
    with ThreadPoolExecutor(4) as pool:
        equal = sum(pool.map(partial(is_equal, revgate, endpoint), map(Path, files)))
    print(f"{equal} of {len(files)} samples are equal; at least {samples_min} are expected")
    sys.exit(0 if equal == len(files) >= int(samples_min) else 1)


if __name__ == "__main__":
    main()
