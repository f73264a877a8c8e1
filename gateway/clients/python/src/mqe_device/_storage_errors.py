"""Treats a full or busy disk or database as an outage."""

from __future__ import annotations

import errno
import sqlite3
from collections.abc import Iterator
from contextlib import contextmanager

from ._exchange import Unavailable

# SQLite's texts for BUSY, FULL, IOERR and CANTOPEN. Only Python 3.11 and later report the code.
_TEMPORARY = ("database is locked", "database or disk is full", "disk I/O error", "unable to open database")


def is_temporary(error: BaseException | None) -> bool:
    """Return whether an exception, or one during which it was raised, is such a failure."""
    while error is not None:
        if isinstance(error, sqlite3.OperationalError) and str(error).startswith(_TEMPORARY):
            return True
        if isinstance(error, OSError) and error.errno in (errno.ENOSPC, errno.EDQUOT, errno.EFBIG):
            return True
        # An exception group, as of a task group.
        members = getattr(error, "exceptions", None)
        if isinstance(members, tuple) and any(map(is_temporary, members)):
            return True
        error = error.__cause__ or error.__context__
    return False


def describe(error: Exception) -> str:
    """Describe a handler's temporary failure, which lasts if it waits for the device's own lock."""
    text = f"{type(error).__name__}: {error}"
    if "database is locked" in text:
        text += "; a handler must write through the device's connection, not a second one"
    return text


@contextmanager
def database_outages() -> Iterator[None]:
    try:
        yield
    except sqlite3.OperationalError as error:
        if is_temporary(error):
            raise Unavailable(f"the database has failed: {error}") from error
        raise
