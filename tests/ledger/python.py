"""The driver of the Python client. Every second client uses asyncio. test_ledger.py describes the arguments."""

import asyncio
import sys
from concurrent.futures import ThreadPoolExecutor

import revgate

TOTAL = "ledger/total"


async def work(endpoints: list[str], name: int, numbers: range) -> None:
    client = (revgate.AsyncClient if name % 2 else revgate.Client)(endpoints)

    async def call(method, *arguments):
        key = None
        while True:
            try:
                if name % 2:
                    return await method(*arguments, idempotency_key=key)
                return await asyncio.to_thread(method, *arguments, idempotency_key=key)
            except revgate.OutcomeUnknown as error:
                if error.code == "expired" or not (key := error.idempotency_key):
                    raise
            except revgate.Refused as error:
                if error.code not in ("unavailable", "unreachable"):
                    raise

    for turn, number in enumerate(numbers):
        if turn % 2:
            steps = [{"add": TOTAL, "value": 1}, {"put": f"ledger/last/{name}", "value": str(number)}]
            print((await call(client.transaction, steps)).results[0].text)
        else:
            print(await call(client.add, TOTAL, 1))


async def main(endpoints: list[str], clients: int, operations: int) -> None:
    asyncio.get_running_loop().set_default_executor(ThreadPoolExecutor(clients))
    async with asyncio.TaskGroup() as tasks:
        for name in range(clients):
            first = name % len(endpoints)
            tasks.create_task(work(endpoints[first:] + endpoints[:first], name, range(name, operations, clients)))


asyncio.run(main(sys.argv[1].split(","), int(sys.argv[2]), int(sys.argv[3])))
