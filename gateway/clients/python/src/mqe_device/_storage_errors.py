"""Treats a full or busy disk or database as an outage."""

from __future__ import annotations

import errno
import sqlite3
from collections.abc import Iterator
from contextlib import contextmanager

from ._errors import TransactionError, Wait
from ._exchange import Unavailable

# SQLite's texts for BUSY, FULL, IOERR and CANTOPEN. Only Python 3.11 and later report the code.
_BUSY = "database is locked"
_TEMPORARY = (_BUSY, "database or disk is full", "disk I/O error", "unable to open database")
_DISK_FULL = (errno.ENOSPC, errno.EDQUOT, errno.EFBIG)
# The attempts in a row after which a handler is taken to wait for the device's own lock.
BUSY_HANDLERS_MAX = 7


def is_temporary(error: BaseException) -> bool:
    """Return whether an exception, or one during which it was raised, is such a failure."""
    return any(
        _has_text(cause, _TEMPORARY) or (isinstance(cause, OSError) and cause.errno in _DISK_FULL)
        for cause in _chain(error)
    )


class SecondConnectionError(TransactionError):
    def __init__(self) -> None:
        super().__init__(
            "the handler keeps finding a database locked; write through the device's connection, because a "
            "second one waits for the device's own transaction. For another database, catch the error and "
            "raise Wait"
        )


class SecondConnectionGuard:
    """Notices a handler that writes through a second connection, which no retry can help.

    A handler runs under the device's write lock, so only another connection can be busy there.
    """

    def __init__(self) -> None:
        self._busy_handlers = 0

    @contextmanager
    def watching(self) -> Iterator[None]:
        """Enclose one call of the handler."""
        earlier = self._busy_handlers
        self._busy_handlers = 0
        try:
            yield
        except Exception as error:
            if isinstance(error, Wait) or not any(_has_text(cause, (_BUSY,)) for cause in _chain(error)):
                raise
            if earlier + 1 < BUSY_HANDLERS_MAX:
                self._busy_handlers = earlier + 1
                raise
            raise SecondConnectionError from error


def _has_text(error: BaseException, texts: tuple[str, ...]) -> bool:
    return isinstance(error, sqlite3.OperationalError) and str(error).startswith(texts)


def _chain(error: BaseException | None) -> Iterator[BaseException]:
    while error is not None:
        yield error
        # An exception group, as of a task group.
        members = getattr(error, "exceptions", None)
        for member in members if isinstance(members, tuple) else ():
            yield from _chain(member)
        error = error.__cause__ or error.__context__


@contextmanager
def database_outages() -> Iterator[None]:
    try:
        yield
    except sqlite3.OperationalError as error:
        if is_temporary(error):
            raise Unavailable(f"the database has failed: {error}") from error
        raise
