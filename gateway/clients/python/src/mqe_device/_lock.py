"""Lets only one program at a time receive and flush on a database."""

from __future__ import annotations

import sqlite3
import threading
import weakref
from collections.abc import Iterator
from contextlib import contextmanager

from ._errors import InUseError


class _FileLock:
    """An exclusive transaction on an empty database, which works wherever SQLite's own locks do."""

    def __init__(self, path: str) -> None:
        db = sqlite3.connect(path, timeout=0, isolation_level=None, check_same_thread=False)
        weakref.finalize(self, db.close)
        db.execute("PRAGMA journal_mode = OFF")
        db.execute("BEGIN EXCLUSIVE")
        self.is_active = False
        self.last_user: object = None


_held: weakref.WeakValueDictionary[str, _FileLock] = weakref.WeakValueDictionary()
_mutex = threading.Lock()


class DatabaseLock:
    """Is held from the first call until `release`. The devices of one process can take turns."""

    def __init__(self, database: str) -> None:
        self._database = database
        self._lock: _FileLock | None = None
        self._identity = object()

    @contextmanager
    def use(self) -> Iterator[bool]:
        """Yield whether another device may have used the database since this one has."""
        if not self._database:
            yield False
            return
        with _mutex:
            lock = self._lock = _held.get(self._database) or self._acquire()
            if lock.is_active:
                raise self._refusal()
            lock.is_active = True
        has_changed_hands = lock.last_user is not self._identity
        lock.last_user = self._identity
        try:
            yield has_changed_hands
        finally:
            lock.is_active = False

    def release(self) -> None:
        self._lock = None

    def _acquire(self) -> _FileLock:
        try:
            lock = _FileLock(f"{self._database}-lock")
        except sqlite3.OperationalError as error:
            if "locked" not in str(error):
                raise
            raise self._refusal() from error
        _held[self._database] = lock
        return lock

    def _refusal(self) -> InUseError:
        return InUseError(
            f"another process or thread already receives or flushes on {self._database}; "
            "stop that first, or only call `send` here and let it deliver the puts"
        )
