"""Serves live settings, and runs a job on one instance at a time: uvicorn live_settings:app"""

import asyncio
import contextlib
import os
from collections.abc import AsyncIterator

import revgate
from fastapi import FastAPI

client = revgate.AsyncClient(os.environ.get("REVGATE_ENDPOINT", "http://localhost:2379"))
settings: dict[str, str] = {}


async def follow_settings() -> None:
    async for state in client.mirror("settings/"):
        settings.clear()
        settings.update({key: value.decode() for key, value in state.keys.items()})


async def run_job() -> None:
    while True:
        with contextlib.suppress(revgate.RevgateError):
            async with client.lock("jobs/report") as lock:
                while not lock.lost.is_set():
                    await lock.put("report", f"process {os.getpid()} sees {len(settings)} settings")
                    await asyncio.sleep(1)
        await asyncio.sleep(1)


@contextlib.asynccontextmanager
async def lifespan(_: FastAPI) -> AsyncIterator[None]:
    tasks = [asyncio.create_task(work()) for work in (follow_settings, run_job)]
    yield
    for task in tasks:
        task.cancel()
    await asyncio.wait(tasks)


app = FastAPI(lifespan=lifespan)


@app.get("/settings")
async def show_settings() -> dict[str, str]:
    return settings
