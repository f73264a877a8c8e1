"""A TCP proxy between a till and the gateway, which counts their traffic and breaks their connections."""

from __future__ import annotations

import enum
import itertools
import random
import re
import select
import socket
import sys
import threading
from collections import Counter
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass


class Fault(enum.Enum):
    """A way to break a connection at a chunk of data."""

    DROPPED_RESPONSE = "dropped responses"
    CUT_REQUEST = "cut requests"
    CUT_RESPONSE = "cut responses"


@dataclass(frozen=True)
class Page:
    """An HTML response in place of the gateway's, to a chunk that starts with the pattern `request`."""

    status: int
    request: bytes
    at_start: bool = False
    """Whether the chunk must be the first of its connection."""

    def to_bytes(self) -> bytes:
        body = f"<html><body><h1>{self.status}</h1>Ask your administrator.</body></html>"
        headers = f"Content-Type: text/html\r\nContent-Length: {len(body)}\r\nConnection: close"
        return f"HTTP/1.1 {self.status} Page\r\n{headers}\r\n\r\n{body}".encode()


class Proxy:
    """`target` returns the gateway's port, or None while it is down. Faults need a `seed`.

    A connection breaks once it has carried `cut_bytes` to the till, or all have carried `total_bytes_max`.
    `page` is served once, and then reset to None.
    """

    def __init__(self, target: Callable[[], int | None], seed: int | None = None) -> None:
        self.faults: Counter[Fault] = Counter()
        self.chunks = 0
        self.responses = 0
        self.closed_connections = 0
        self.response_bytes = 0
        self.cut_bytes = sys.maxsize
        self.total_bytes_max = sys.maxsize
        self.page: Page | None = None
        self._target = target
        self._random = random.Random()
        self._kinds = itertools.cycle(Fault)
        self._next_fault: Fault | None = None
        self._next_fault_at = 10
        self._dropped_text = b""
        self.drops_left = 0
        self._tills: set[socket.socket] = set()
        self._traffic = threading.Condition()
        self._listener = socket.create_server(("127.0.0.1", 0))
        self.port: int = self._listener.getsockname()[1]
        if seed is not None:
            self.start_faults(seed)

    def __enter__(self) -> Proxy:
        threading.Thread(target=self._accept, daemon=True).start()
        return self

    def __exit__(self, *exception: object) -> None:
        self._listener.shutdown(socket.SHUT_RDWR)
        self._listener.close()

    def start_faults(self, seed: int) -> None:
        self._random.seed(seed)
        self._next_fault = next(self._kinds)

    def drop_responses(self, text: bytes, count: int) -> None:
        """Break the connection at each of the next `count` chunks to the till that contain `text`."""
        self._dropped_text = text
        self.drops_left = count

    def break_connections(self) -> None:
        with self._traffic:
            for till in self._tills:
                with suppress(OSError):
                    till.shutdown(socket.SHUT_RDWR)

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
        with self._traffic:
            self._tills.add(till)
        with till, suppress(OSError):
            if port is not None:
                with socket.create_connection(("127.0.0.1", port)) as gateway:
                    self._relay(till, gateway)
        with self._traffic:
            self._tills.remove(till)
            self.closed_connections += 1

    def _relay(self, till: socket.socket, gateway: socket.socket) -> None:
        for end in (till, gateway):
            end.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        left = min(self.cut_bytes, self.total_bytes_max - self.response_bytes)
        is_first = True
        while left > 0:
            for source in select.select([till, gateway], [], [])[0]:
                data = source.recv(65_536)
                if not data:
                    return
                if source is till and self._serve_page(till, data, is_first=is_first):
                    return
                is_first = False
                length = self._length_to_forward(data, is_response=source is gateway)
                (till if source is gateway else gateway).sendall(data[:length])
                left -= length if source is gateway else 0
                if length < len(data):
                    return

    def _serve_page(self, till: socket.socket, data: bytes, *, is_first: bool) -> bool:
        """Respond with `page` if it is meant for this chunk, and return whether it was."""
        with self._traffic:
            page = self.page
            if page is None or not re.match(page.request, data) or (page.at_start and not is_first):
                return False
            self.page = None
        till.sendall(page.to_bytes())
        till.shutdown(socket.SHUT_WR)
        # Closing with unread data would reset the connection before the till has read the page.
        while till.recv(65_536):
            pass
        return True

    def _length_to_forward(self, data: bytes, *, is_response: bool) -> int:
        length = len(data)
        with self._traffic:
            self.chunks += 1
            self.responses += is_response
            self.response_bytes += length if is_response else 0
            self._traffic.notify_all()
            if is_response and self.drops_left > 0 and self._dropped_text in data:
                self.drops_left -= 1
                return 0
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
