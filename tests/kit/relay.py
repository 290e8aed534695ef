"""A TCP relay on the loopback interface that delays, holds back or cuts its connections."""

import contextlib
import math
import socket
import threading
import time
from collections.abc import Callable

from kit.launcher import HOST, POLL_SECONDS

CHUNK_BYTES = 1 << 16


class Relay:
    def __init__(self, target_port: int) -> None:
        self.target_port = target_port
        self.delay_seconds = 0.0
        # A connection is closed instead of delivering more bytes of responses than this.
        self.response_bytes_max = math.inf
        self.response_bytes_per_second = math.inf
        self.is_holding = False
        self._holds: Callable[[int], object] | None = None
        self._is_cut = False
        self._sockets: set[socket.socket] = set()
        self._forgotten: set[socket.socket] = set()
        self._lock = threading.Lock()
        self._listener = socket.create_server((HOST, 0))
        self.url = f"http://{HOST}:{self._listener.getsockname()[1]}"
        threading.Thread(target=self._accept, daemon=True).start()

    def hold_responses(self, condition: Callable[[int], object]) -> None:
        """Holds back responses while `condition`, given the bytes that their connection has delivered, is true."""
        self.is_holding, self._holds = False, condition

    def cut(self) -> None:
        """Closes all connections, and new ones until `mend`."""
        with self._lock:
            self._is_cut = True
            shut_down(*self._sockets)
            self._sockets.clear()

    def forget(self) -> None:
        """Lets the open connections drop all data without a sign, as a NAT does. New connections work."""
        with self._lock:
            self._forgotten |= self._sockets

    def mend(self) -> None:
        self._is_cut, self._holds = False, None

    def close(self) -> None:
        self.cut()
        self._holds = None
        shut_down(self._listener)
        self._listener.close()

    def _accept(self) -> None:
        with contextlib.suppress(OSError):
            while True:
                threading.Thread(target=self._serve, args=(self._listener.accept()[0],), daemon=True).start()

    def _serve(self, client: socket.socket) -> None:
        with contextlib.suppress(OSError), client, socket.socket() as server:
            # The lock keeps a connection to the old target from outlasting a cut.
            with self._lock:
                if self._is_cut:
                    return
                server.connect((HOST, self.target_port))
                self._sockets |= {client, server}
            requests = threading.Thread(target=self._pump, args=(client, server, False), daemon=True)
            requests.start()
            self._pump(server, client, True)
            requests.join()

    def _pump(self, source: socket.socket, sink: socket.socket, is_response: bool) -> None:
        delivered = 0
        with contextlib.suppress(OSError):
            sink.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            while chunk := source.recv(CHUNK_BYTES):
                if source in self._forgotten:
                    continue
                while is_response and (holds := self._holds) and holds(delivered):
                    with self._lock:
                        if sink not in self._sockets:
                            break
                        self.is_holding = True
                    time.sleep(POLL_SECONDS)
                if is_response and delivered + len(chunk) > self.response_bytes_max:
                    break
                if self.delay_seconds:
                    time.sleep(self.delay_seconds)
                if is_response:
                    time.sleep(len(chunk) / self.response_bytes_per_second)
                sink.sendall(chunk)
                delivered += len(chunk)
        with self._lock:
            shut_down(source, sink)
            self._sockets -= {source, sink}


def shut_down(*sockets: socket.socket) -> None:
    for each in sockets:
        with contextlib.suppress(OSError):
            each.shutdown(socket.SHUT_RDWR)
