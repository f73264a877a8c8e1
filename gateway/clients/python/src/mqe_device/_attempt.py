"""Remembers the message that is being handled, so that a failure or crash on it is reported later."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path


class Attempt:
    """The uid is also in the file DATABASE-attempt. That is not synced, as a power cut need not count."""

    def __init__(self, database: str) -> None:
        self._path = Path(f"{database}-attempt") if database else None
        self._uid = ""

    @property
    def outlasts_crash(self) -> bool:
        return self._path is not None

    @contextmanager
    def during(self, uid: str) -> Iterator[None]:
        """Enclose work that only a crash leaves unfinished."""
        self.begin(uid)
        try:
            yield
        finally:
            self.end()

    def begin(self, uid: str) -> None:
        self._uid = uid
        if self._path is not None:
            with suppress(OSError):
                self._path.write_text(uid, encoding="utf-8")

    def end(self) -> None:
        self._uid = ""
        if self._path is not None:
            with suppress(OSError):
                self._path.unlink()

    def unfinished(self) -> str:
        """Return the uid of an attempt that has not ended, or an empty string."""
        if self._path is not None and not self._uid:
            with suppress(OSError):
                return self._path.read_text(encoding="utf-8", errors="replace")
        return self._uid
