"""A TCP proxy between a till and the gateway, which counts their traffic and breaks their connections."""

from __future__ import annotations

import enum
import itertools
import random
import select
import socket
import sys
import threading
from collections import Counter
from collections.abc import Callable
from contextlib import suppress


class Fault(enum.Enum):
    """A way to break a connection at a chunk of data."""

    DROPPED_RESPONSE = "dropped responses"
    CUT_REQUEST = "cut requests"
    CUT_RESPONSE = "cut responses"


class Proxy:
    """`target` returns the gateway's port, or None while it is down. Faults need a `seed`.

    A connection breaks once it has carried `cut_bytes` to the till, or all have carried `total_bytes_max`.
    """

    def __init__(self, target: Callable[[], int | None], seed: int | None = None) -> None:
        self.faults: Counter[Fault] = Counter()
        self.chunks = 0
        self.responses = 0
        self.closed_connections = 0
        self.response_bytes = 0
        self.cut_bytes = sys.maxsize
        self.total_bytes_max = sys.maxsize
        self._target = target
        self._random = random.Random(seed)
        self._kinds = itertools.cycle(Fault)
        self._next_fault = None if seed is None else next(self._kinds)
        self._next_fault_at = 10
        self._traffic = threading.Condition()
        self._listener = socket.create_server(("127.0.0.1", 0))
        self.port: int = self._listener.getsockname()[1]

    def __enter__(self) -> Proxy:
        threading.Thread(target=self._accept, daemon=True).start()
        return self

    def __exit__(self, *exception: object) -> None:
        self._listener.shutdown(socket.SHUT_RDWR)
        self._listener.close()

    def wait_for_response(self, earlier: int, seconds: float) -> bool:
        """Wait until `responses` exceeds `earlier`. Returns False on timeout."""
        with self._traffic:
            return self._traffic.wait_for(lambda: self.responses > earlier, seconds)

    def wait_for_chunks(self, total: int, idle_seconds: float) -> bool:
        """Wait until `chunks` reaches `total`. Returns False if the traffic pauses before that."""
        with self._traffic:
            while self.chunks < total:
                if not self._traffic.wait(idle_seconds):
                    return False
        return True

    def _accept(self) -> None:
        with suppress(OSError):
            while True:
                till, _ = self._listener.accept()
                threading.Thread(target=self._serve, args=(till,), daemon=True).start()

    def _serve(self, till: socket.socket) -> None:
        port = self._target()
        with till, suppress(OSError):
            if port is not None:
                with socket.create_connection(("127.0.0.1", port)) as gateway:
                    self._relay(till, gateway)
        with self._traffic:
            self.closed_connections += 1

    def _relay(self, till: socket.socket, gateway: socket.socket) -> None:
        for end in (till, gateway):
            end.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        left = min(self.cut_bytes, self.total_bytes_max - self.response_bytes)
        while left > 0:
            for source in select.select([till, gateway], [], [])[0]:
                data = source.recv(65_536)
                if not data:
                    return
                length = self._length_to_forward(len(data), is_response=source is gateway)
                (till if source is gateway else gateway).sendall(data[:length])
                left -= length if source is gateway else 0
                if length < len(data):
                    return

    def _length_to_forward(self, length: int, *, is_response: bool) -> int:
        with self._traffic:
            self.chunks += 1
            self.responses += is_response
            self.response_bytes += length if is_response else 0
            self._traffic.notify_all()
            fault = self._next_fault
            if fault is None or self.chunks < self._next_fault_at:
                return length
            if is_response == (fault is Fault.CUT_REQUEST):
                return length
            self.faults[fault] += 1
            self._next_fault = next(self._kinds)
            # The first faults are close together, so that even a short run has every kind.
            gap = 5 if len(self.faults) < len(Fault) else self._random.randint(5, 100)
            self._next_fault_at = self.chunks + gap
            return 0 if fault is Fault.DROPPED_RESPONSE else self._random.randrange(length)
