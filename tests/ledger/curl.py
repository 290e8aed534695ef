"""The driver of curl, with the recipe of the manual. test_ledger.py describes the arguments."""

import itertools
import json
import subprocess
import sys
import tempfile
import uuid
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

TOTAL = "ledger/total"
# A process for each write would need more CPU time than the cluster.
WRITES_PER_PROCESS = 50
RECIPE = "--retry 100 --retry-all-errors --retry-delay 1 --max-time 3 --fail --silent --show-error -X POST".split()


def work(url: str, name: int, numbers: range) -> list[int]:
    sums = []
    with tempfile.TemporaryDirectory() as directory:
        for batch in itertools.batched(enumerate(numbers), WRITES_PER_PROCESS, strict=False):
            # Before a retry, curl removes a partial response from a file, but cannot do so on its standard output.
            files, arguments = [Path(directory, str(index)) for index in range(len(batch))], []
            for (turn, number), file in zip(batch, files, strict=True):
                arguments += ["--next", *RECIPE, "-H", f'Idempotency-Key: "{uuid.uuid4()}"', "--output", file]
                if turn % 2:
                    steps = [{"add": TOTAL, "value": 1}, {"put": f"ledger/last/{name}", "value": str(number)}]
                    arguments += ["--data", json.dumps({"do": steps}), f"{url}/kv"]
                else:
                    arguments += [f"{url}/kv/{TOTAL}?add=1"]
            done = subprocess.run(["curl", "--fail-early", *arguments[1:]], capture_output=True, text=True)
            assert done.returncode == 0, done.stderr
            sums += [sum_in(json.loads(file.read_text())) for file in files]
    return sums


def sum_in(reply: dict | int) -> int:
    return reply if isinstance(reply, int) else int(reply.get("results", [reply])[0]["value"])


def main(urls: list[str], clients: int, operations: int) -> None:
    def run(name: int) -> list[int]:
        return work(urls[name % len(urls)], name, range(name, operations, clients))

    with ThreadPoolExecutor(clients) as threads:
        for sums in threads.map(run, range(clients)):
            sys.stdout.writelines(f"{each}\n" for each in sums)


main(sys.argv[1].split(","), int(sys.argv[2]), int(sys.argv[3]))
