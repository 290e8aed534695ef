"""The thread whose event loop does the work of a blocking client."""

import asyncio
import concurrent.futures
import contextlib
import os
import queue
import socket
import sys
import threading
import time
from collections.abc import Awaitable, Callable, Coroutine
from typing import Any, cast

from ._tasks import Tasks
from ._transport import IDLE_SECONDS_MAX
from .errors import Refused


class Background:
    """Gives each process its own thread."""

    def __init__(self) -> None:
        # A child keeps the objects of its parent. Their finalizers would disturb the connections that both share.
        self._threads: dict[int, _LoopThread] = {}
        self._cleanups = Tasks()

    def current(self) -> _LoopThread:
        # gevent runs all threads on one of the system, which has only one event loop. Its clients share that loop.
        with contextlib.suppress(RuntimeError):
            if isinstance(loop := asyncio.get_running_loop(), _Loop):
                return loop.thread
        return self._threads.get(os.getpid()) or self._threads.setdefault(os.getpid(), _LoopThread())

    def run[T](self, coroutine: Coroutine[Any, Any, T]) -> T:
        return Call(self).run(coroutine)

    def clean_up(self, coroutine: Coroutine[Any, Any, None]) -> None:
        """Like `run`, but also for a finalizer, which can run on any thread, and after the threads have stopped."""
        if sys.is_finalizing():
            coroutine.close()
        elif self.current().is_current():
            self._cleanups.start(coroutine)
        else:
            self.run(coroutine)

    def retire(self) -> None:
        if not sys.is_finalizing():
            self.current().retire()


class Call:
    """Runs a coroutine in the background, while the calling thread waits."""

    def __init__(self, background: Background) -> None:
        self._thread = background.current()
        # Work for the calling thread, and then None.
        self._inbox = queue.SimpleQueue[Callable[[], None] | None]()
        self._task: asyncio.Task[Any] | None = None

    def run[T](self, coroutine: Coroutine[Any, Any, T], undo: Callable[[T], Awaitable[None]] | None = None) -> T:
        """An exception in this thread, such as Ctrl+C, cancels the coroutine, or passes its result to `undo`."""
        if sys.is_finalizing():
            coroutine.close()
            raise Refused("stopped", "Python is shutting down: make the call earlier, for example through atexit")
        if self._thread.is_current():
            coroutine.close()
            raise RuntimeError("a log handler, a login function or a finalizer must not call a Client")
        try:
            self._thread.post(self._start, coroutine)
            while work := self._inbox.get():
                work()
        except BaseException:
            # A second Ctrl+C ends this wait.
            self._thread.post(self._start_cancellation, undo, is_cancelled := threading.Event())
            is_cancelled.wait()
            raise
        task, self._task = self._task, None
        assert task
        try:
            result: T = task.result()
            return result
        finally:
            # The traceback of an error refers to this frame.
            del task

    async def delegate[T](self, function: Callable[[], T]) -> T:
        """Runs a function of the program on the calling thread."""
        future = asyncio.get_running_loop().create_future()
        self._inbox.put(lambda: self._thread.post(future.set_result, function()))
        result: T = await future
        return result

    def _start(self, coroutine: Coroutine[Any, Any, Any]) -> None:
        self._task = asyncio.create_task(coroutine, eager_start=True)
        self._task.add_done_callback(lambda _: self._inbox.put(None))

    def _start_cancellation(self, undo: Callable[[Any], Awaitable[None]] | None, is_done: threading.Event) -> None:
        self._cancellation = asyncio.create_task(self._cancel(undo))
        self._cancellation.add_done_callback(lambda _: is_done.set())

    async def _cancel(self, undo: Callable[[Any], Awaitable[None]] | None) -> None:
        if not (task := self._task):
            return
        if task.cancel():
            await asyncio.wait([task])
        if not task.cancelled() and not task.exception() and undo:
            await undo(task.result())


class _LoopThread:
    """Runs while the client has work, so an idle client has neither a thread nor a descriptor."""

    def __init__(self) -> None:
        # A signal handler or a finalizer can call the client while its thread has the mutex.
        self._mutex = threading.RLock()
        self._thread: threading.Thread | None = None
        # None once the thread has decided to end.
        self._loop: _Loop | None = None
        self._posted, self._idle_after = 0, 0.0

    def is_current(self) -> bool:
        return self._thread is threading.current_thread()

    def post(self, callback: Callable[..., object], *arguments: object) -> None:
        with self._mutex:
            if not self._loop:
                self._loop = self._start()
            self._loop.call_soon_threadsafe(callback, *arguments)
            self._posted, self._idle_after = self._posted + 1, time.monotonic() + IDLE_SECONDS_MAX

    def retire(self) -> None:
        """Ends the thread as soon as it has no task."""
        with self._mutex:
            self._idle_after = 0.0
            if self._loop:
                self._loop.call_soon_threadsafe(self._loop.nudge.set)

    def _start(self) -> _Loop:
        started = concurrent.futures.Future[_Loop]()
        thread = threading.Thread(target=self._serve, args=(self._thread, started), name="revgate", daemon=True)
        thread.start()
        self._thread = thread
        return started.result()

    def _serve(self, previous: threading.Thread | None, started: concurrent.futures.Future[_Loop]) -> None:
        # gevent cannot run two loops at a time.
        if previous:
            previous.join(IDLE_SECONDS_MAX)
        try:
            with asyncio.Runner(loop_factory=lambda: _Loop(self)) as runner:
                runner.run(self._until_idle(started))
        except Exception as error:
            if started.done():
                raise
            started.set_exception(error)

    async def _until_idle(self, started: concurrent.futures.Future[_Loop]) -> None:
        loop = cast(_Loop, asyncio.get_running_loop())
        started.set_result(loop)
        while True:
            with contextlib.suppress(TimeoutError):
                await asyncio.wait_for(loop.nudge.wait(), IDLE_SECONDS_MAX / 4)
            loop.nudge.clear()
            posted = self._posted
            # This round of the loop runs what was posted so far.
            await asyncio.sleep(0)
            if self._end_if_idle(loop, posted):
                return

    def _end_if_idle(self, loop: _Loop, posted: int) -> bool:
        # The holder of the mutex may be in a signal handler that waits for this loop.
        if not self._mutex.acquire(blocking=False):
            return False
        try:
            is_idle = posted == self._posted and time.monotonic() >= self._idle_after and len(asyncio.all_tasks()) == 1
            if is_idle and self._loop is loop:
                self._loop = None
            return is_idle
        finally:
            self._mutex.release()


class _Loop(asyncio.SelectorEventLoop):
    def __init__(self, thread: _LoopThread) -> None:
        super().__init__()
        # `nudge` makes the thread check if it is idle.
        self.thread, self.nudge = thread, asyncio.Event()

    async def getaddrinfo(self, *arguments: Any, **options: Any) -> Any:
        """The default executor refuses work once the main thread has ended, and a slow lookup delays the exit."""
        addresses = concurrent.futures.Future[Any]()

        def look_up() -> None:
            if addresses.set_running_or_notify_cancel():
                try:
                    addresses.set_result(socket.getaddrinfo(*arguments, **options))
                except Exception as error:
                    addresses.set_exception(error)

        threading.Thread(target=look_up, name="revgate lookup", daemon=True).start()
        return await asyncio.wrap_future(addresses)


def polled(event: threading.Event | None) -> asyncio.Event | None:
    if event is not None and not hasattr(event, "is_set"):
        raise TypeError(f"stop is a threading.Event, not {type(event).__name__}")
    return None if event is None else _PolledEvent(event)


class _PolledEvent(asyncio.Event):
    """Shows a `threading.Event`, which cannot wake an event loop."""

    def __init__(self, event: threading.Event) -> None:
        super().__init__()
        self._event = event

    def is_set(self) -> bool:
        return self._event.is_set()

    async def wait(self) -> Any:
        while not self._event.is_set():
            await asyncio.sleep(0.1)
        return True
