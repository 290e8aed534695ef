"""Measures the network and the disk of this machine, for the limits of rows.py."""

import itertools
import multiprocessing
import os
import socket
import statistics
import tempfile
import time
from collections.abc import Callable

FILE_BYTES = 16 << 20
PAGE_BYTES = 4096


def median_micros(action: Callable[[], object], seconds: float) -> float:
    times = [time.monotonic()]
    while times[-1] - times[0] <= seconds:
        action()
        times.append(time.monotonic())
    return statistics.median(end - start for start, end in itertools.pairwise(times)) * 1e6


def echo(listener: socket.socket) -> None:
    with listener.accept()[0] as connection:
        while message := connection.recv(1):
            connection.send(message)


def round_trip_micros(seconds: float) -> float:
    """Returns the time to send a byte to another process and back, over TCP."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        peer = multiprocessing.get_context("fork").Process(target=echo, args=[listener], daemon=True)
        peer.start()
        with socket.create_connection(listener.getsockname()) as connection:
            micros = median_micros(lambda: (connection.send(b"x"), connection.recv(1)), seconds)
        peer.join()
        return micros


def sync_micros(size: int, seconds: float) -> float:
    """Returns the time to write and sync `size` bytes in a file that was filled with zeros, like revgate's log."""
    data, offsets = os.urandom(size), itertools.cycle(range(0, FILE_BYTES, size))
    with tempfile.TemporaryFile(buffering=0) as file:
        # One large write would create large folios in the page cache, which make small writes slower.
        for _ in range(FILE_BYTES // PAGE_BYTES):
            file.write(bytes(PAGE_BYTES))
        os.fsync(file)

        def append() -> None:
            os.pwrite(file.fileno(), data, next(offsets))
            os.fdatasync(file)

        return median_micros(append, seconds)
