"""One HTTP request and its response, with timeouts that limit only silence."""

from __future__ import annotations

import io
import json
import re
import selectors
import socket
import ssl
import struct
import sys
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import closing, contextmanager, suppress
from dataclasses import dataclass
from http.client import HTTPConnection, HTTPException, HTTPResponse
from typing import Any

RETRY_AFTER_SECONDS_MAX = 3_600
# A longer body waits for "100 Continue", because a reset connection can lose an early refusal.
EXPECT_BYTES = 256 * 1024
# A proxy may never send "100 Continue".
CONTINUE_SECONDS = 10.0
# The timeout of `sendall` limits the whole call.
WRITE_BYTES = 16 * 1024
# A slow link seems silent while it drains the socket's buffer, so a body extends the timeout.
BUFFERED_BYTES_MAX = 1024 * 1024
DRAINED_BYTES_PER_SECOND = 4 * 1024
# How often a silent poll checks whether it is still wanted.
INTERRUPTION_SECONDS = 0.25
BATCH_TYPE = "application/vnd.mqe.batch"

_CLOSED_BY_PEER = (ConnectionError, ssl.SSLEOFError)


class Unavailable(Exception):
    """A request has failed or has no known outcome, and must be repeated."""

    def __init__(self, text: str, retry_after: float = 0) -> None:
        super().__init__(text)
        self.retry_after = retry_after


class Interrupted(Unavailable):
    """The device has given a poll up."""


class ForeignPage(Unavailable):
    """A proxy or portal has responded in the gateway's place."""

    def __init__(self, response: Response) -> None:
        retry_after = response.unavailable().retry_after
        cause = ", or a node that is not active"
        if response.status == 413:
            cause = "; raise its limit on a request, such as client_max_body_size in nginx"
        super().__init__(f"HTTP {response.status} from a proxy{cause}", retry_after)
        # A proxy's 5xx can follow a request that it has passed on.
        self.may_have_arrived = response.status >= 500


class Stream:
    """The unread body of a download, which occupies its connection."""

    def __init__(self, connection: HTTPConnection, sock: socket.socket, response: HTTPResponse) -> None:
        self.connection = connection
        self.sock = sock
        self.is_finished = False
        self._response = response

    def read(self) -> bytes:
        """Return the next bytes, or none at the end."""
        with _network_errors():
            data = self._response.read1(64 * 1024)
        if not data and self._response.length:
            raise Unavailable("the response is incomplete")
        self.is_finished = not data
        return data

    def close(self) -> None:
        self._response.close()


@dataclass(frozen=True)
class Response:
    """A response, with header names in lower case. A download has a stream instead of a body."""

    status: int
    headers: Mapping[str, str]
    body: bytes
    stream: Stream | None = None

    def field(self, name: str) -> object:
        """Return a field of a JSON body, or None."""
        with suppress(ValueError, AttributeError):
            return json.loads(self.body).get(name)
        return None

    def is_json(self) -> bool:
        return self.headers.get("content-type", "").startswith("application/json")

    def resembles_gateway(self) -> bool:
        """Judge by its form, for a gateway up to version 0.1.14, which does not mark its responses."""
        if self.status >= 400:
            return self.is_json() and (not self.body or isinstance(self.field("error"), str))
        if self.status in (201, 204):
            return self.is_json() or "content-type" not in self.headers
        return "mq-uid" in self.headers

    def describe(self) -> str:
        error = self.field("error")
        return f"HTTP {self.status}: {error}" if error else f"HTTP {self.status}"

    def unavailable(self) -> Unavailable:
        seconds = self.headers.get("retry-after", "")
        retry_after = min(float(seconds), RETRY_AFTER_SECONDS_MAX) if seconds.isdecimal() else 0
        return Unavailable(self.describe(), retry_after)


class _InterruptibleInput(io.RawIOBase):
    """The input of a socket that asks `interrupts` while it waits."""

    def __init__(self, sock: socket.socket, interrupts: Callable[[], bool]) -> None:
        self._sock = sock
        self._file = sock.makefile("rb", buffering=0)
        self._interrupts = interrupts

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: Any) -> int | None:
        deadline = time.monotonic() + (self._sock.gettimeout() or 0)
        is_decrypted = isinstance(self._sock, ssl.SSLSocket) and self._sock.pending() > 0
        while not is_decrypted and not is_readable(self._sock, INTERRUPTION_SECONDS):
            if self._interrupts():
                raise Interrupted("the poll was interrupted")
            if time.monotonic() > deadline:
                raise TimeoutError("timed out")
        return self._file.readinto(buffer)

    def close(self) -> None:
        self._file.close()
        super().close()


def _response_class(interrupts: Callable[[], bool]) -> type[HTTPResponse]:
    class InterruptibleResponse(HTTPResponse):
        def __init__(self, sock: socket.socket, *arguments: Any, **options: Any) -> None:
            super().__init__(sock, *arguments, **options)
            self.fp.close()
            self.fp = io.BufferedReader(_InterruptibleInput(sock, interrupts))

    return InterruptibleResponse


def exchange(
    connection: HTTPConnection,
    method: str,
    target: str,
    headers: Mapping[str, str],
    body: bytes,
    timeout: float,
    interrupts: Callable[[], bool] | None = None,
) -> Response:
    connection.response_class = HTTPResponse
    if interrupts is not None:
        connection.response_class = _response_class(interrupts)
    with _network_errors():
        if connection.sock is None:
            connection.connect()
        sock = connection.sock
        assert sock is not None
        sock.settimeout(timeout + min(len(body), BUFFERED_BYTES_MAX) / DRAINED_BYTES_PER_SECOND)
        if body:
            headers = {**headers, "Content-Length": str(len(body))}
        if len(body) > EXPECT_BYTES:
            connection.request(method, target, headers={**headers, "Expect": "100-continue"})
            return _continue(connection, sock, body)
        # The gateway refuses an oversized body without reading it, and its response is still readable.
        with suppress(*_CLOSED_BY_PEER):
            connection.request(method, target, headers=headers)
            _write(sock, body)
        response = connection.getresponse()
        if method == "GET" and response.status in (200, 206) and response.getheader("mq-sha256") is not None:
            # Only the start of the body proves that the headers are complete.
            if response.length == 0 or response.peek(1):
                return Response(response.status, _headers(response), b"", Stream(connection, sock, response))
            response.close()
            raise Unavailable("the response is incomplete")
        with response:
            return _read(response)


def is_readable(sock: socket.socket, seconds: float) -> bool:
    with selectors.DefaultSelector() as selector:
        selector.register(sock, selectors.EVENT_READ)
        return bool(selector.select(seconds))


def interrupt(sock: socket.socket | None) -> None:
    """End another thread's read or write."""
    if sock is not None:
        # The method of SSLSocket would also remove the TLS state that the other thread is using.
        with suppress(OSError):
            socket.socket.shutdown(sock, socket.SHUT_RDWR)


def reset_on_close(sock: socket.socket | None) -> None:
    if sock is not None:
        linger = struct.pack("HH" if sys.platform == "win32" else "ii", 1, 0)
        with suppress(OSError):
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, linger)


def _continue(connection: HTTPConnection, sock: socket.socket, body: bytes) -> Response:
    """Send the body unless it is refused first. http.client cannot do this, or reuse the connection."""
    with closing(connection), HTTPResponse(sock) as response:
        start = response.fp.peek(1) if is_readable(sock, CONTINUE_SECONDS) else b""
        if not re.match(rb"HTTP/\S+ [2-5]", start):
            with suppress(*_CLOSED_BY_PEER):
                _write(sock, body)
        response.begin()
        return _read(response)


def _write(sock: socket.socket, body: bytes) -> None:
    for offset in range(0, len(body), WRITE_BYTES):
        sock.sendall(body[offset : offset + WRITE_BYTES])


def _read(response: HTTPResponse) -> Response:
    # http.client accepts a response that breaks off in its headers as one with an empty body.
    # A batch marks its own end, and a proxy that speaks HTTP/1.0 gives a long poll no length.
    if response.length is None and not response.chunked and response.getheader("content-type") != BATCH_TYPE:
        raise Unavailable("the response is incomplete")
    return Response(response.status, _headers(response), response.read())


def _headers(response: HTTPResponse) -> dict[str, str]:
    return {name.lower(): value for name, value in response.getheaders()}


@contextmanager
def _network_errors() -> Iterator[None]:
    try:
        yield
    except (OSError, HTTPException) as error:
        raise Unavailable(f"{type(error).__name__}: {error}") from error
