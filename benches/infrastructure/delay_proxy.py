"""A TCP proxy on loopback that adds a fixed round trip time. `slow_network.py` puts one in front of each member.

The proxy keeps reading while earlier bytes are delayed, so the delays of consecutive messages overlap. It uses threads
because asyncio rounds its timers up to whole milliseconds, which would double a round trip of 1 ms.
"""

import contextlib
import errno
import queue
import socket
import threading
import time
from collections.abc import Callable

HOST = "127.0.0.1"
CHUNK_BYTES = 1 << 16
CHUNKS_IN_FLIGHT = 1024


def spawn(work: Callable[..., object], *arguments: object) -> threading.Thread:
    thread = threading.Thread(target=work, args=arguments, daemon=True)
    thread.start()
    return thread


class DelayProxy:
    """Forwards connections from `port` to `target_port`."""

    def __init__(self, target_port: int, round_trip_seconds: float) -> None:
        self._target_port = target_port
        self._round_trip = round_trip_seconds
        self._listener = socket.create_server((HOST, 0))
        self.port: int = self._listener.getsockname()[1]
        self._acceptor = spawn(self._accept)

    def close(self) -> None:
        """Stops accepting. Each open connection lasts until one of its ends closes."""
        self._listener.shutdown(socket.SHUT_RDWR)
        self._acceptor.join()
        self._listener.close()

    def _accept(self) -> None:
        while True:
            try:
                caller, _ = self._listener.accept()
            except OSError as error:
                if error.errno == errno.EINVAL:  # The listener was shut down.
                    return
                raise
            spawn(self._serve, caller)

    def _serve(self, caller: socket.socket) -> None:
        # The kernel has completed the handshake at once. On a real network it takes a round trip, as does a refusal.
        time.sleep(self._round_trip)
        with caller, contextlib.suppress(ConnectionError):
            with socket.create_connection((HOST, self._target_port)) as target:
                for end in (caller, target):
                    end.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                responses = spawn(self._relay, target, caller)
                self._relay(caller, target)
                responses.join()

    def _relay(self, source: socket.socket, destination: socket.socket) -> None:
        """Copies one direction. The end of the stream is delayed like data."""
        in_flight: queue.Queue[tuple[float, bytes]] = queue.Queue(CHUNKS_IN_FLIGHT)
        delivery = spawn(_deliver, in_flight, destination)
        while True:
            try:
                data = source.recv(CHUNK_BYTES)
            except OSError:
                data = b""
            in_flight.put((time.monotonic() + self._round_trip / 2, data))
            if not data:
                break
        delivery.join()


def _deliver(in_flight: queue.Queue[tuple[float, bytes]], destination: socket.socket) -> None:
    while True:
        arrival, data = in_flight.get()
        time.sleep(max(0, arrival - time.monotonic()))
        # After a failed write, the relay of the other direction shuts the source down, which ends this loop.
        with contextlib.suppress(OSError):
            if data:
                destination.sendall(data)
            else:
                destination.shutdown(socket.SHUT_RDWR)
        if not data:
            return
