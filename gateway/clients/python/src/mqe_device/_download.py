"""Copies the body of one response into the file of its digest, a few seconds at a time."""

from __future__ import annotations

import re
import time
from collections.abc import Iterator

from ._directory import Directory
from ._exchange import Response, Stream, Unavailable

# The time between two turns of the outbox, polls for urgent messages, and syncs of the file.
TURN_SECONDS = 3.0


class Download:
    def __init__(self, response: Response, stream: Stream, digest: str, directory: Directory) -> None:
        self.headers = response.headers
        self.stream = stream
        self.digest = digest
        self.is_broken = False
        self._directory = directory
        self._earlier_size = directory.sizes().get(digest, 0)
        self._offset, self._length = _extent(response)
        if self._offset > self._earlier_size:
            raise Unavailable("the response starts after the requested range")
        directory.prepare(digest, self._offset, (self._length or 0) - self._offset)

    def advance(self) -> bool:
        """Copy for one turn, and return whether the body is complete. Raises only if nothing was gained."""
        self._directory.append(self.digest, self._parts())
        if self.stream.is_finished and self._offset >= (self._length or 0):
            return True
        self.is_broken |= self.stream.is_finished
        if self.is_broken and self._offset <= self._earlier_size:
            raise Unavailable("the download broke off without progress")
        return False

    def is_intact(self) -> bool:
        return self._length in (None, self._offset) and self._directory.is_intact(self.digest)

    def _parts(self) -> Iterator[bytes]:
        end = time.monotonic() + TURN_SECONDS
        try:
            while data := self.stream.read():
                self._offset += len(data)
                yield data
                if time.monotonic() >= end:
                    return
        except Unavailable:
            self.is_broken = True


def _extent(response: Response) -> tuple[int, int | None]:
    """Return the offset of the response, and the length of the whole body unless a proxy has removed it."""
    if response.status == 200:
        length = response.headers.get("content-length", "")
        return 0, int(length) if length.isdecimal() else None
    match = re.fullmatch(r"bytes (\d{1,15})-\d+/(\d{1,15})", response.headers.get("content-range", ""))
    if match is None:
        raise Unavailable("the response has an invalid Content-Range")
    return int(match[1]), int(match[2])
