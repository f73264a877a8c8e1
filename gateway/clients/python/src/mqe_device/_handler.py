"""Calls a handler so that all of its work has run when it returns, and none of it has committed."""

from __future__ import annotations

import inspect
import sqlite3
import sys
from collections.abc import Callable, Iterator
from concurrent.futures import Future
from contextlib import contextmanager
from typing import Optional

from ._errors import TransactionError
from ._messages import Message
from ._storage_errors import is_temporary

Authorizer = Callable[[int, Optional[str], Optional[str], Optional[str], Optional[str]], int]

_DEFERRED = (
    "the handler returns before its work is done; write a plain `def` that finishes the work. "
    "With asyncio, run the device in a thread, as examples/asyncio_till.py does"
)
_ENDED = (
    "a handler must not begin or end a transaction, so its work was rolled back; remove commit, rollback, "
    "executescript, `with connection` and OR ROLLBACK from it, and use SAVEPOINT to undo a part"
)


def check_handler(handler: Callable[[Message], object]) -> None:
    """Refuse an evidently deferred handler before any message is fetched for it."""
    if (
        inspect.iscoroutinefunction(handler)
        or inspect.isasyncgenfunction(handler)
        or inspect.isgeneratorfunction(handler)
    ):
        raise TransactionError(_DEFERRED)


def call_handler(handler: Callable[[Message], object], message: Message) -> None:
    result = handler(message)
    if isinstance(result, Future) and result.done():
        result.result()
    elif inspect.iscoroutine(result) or inspect.isgenerator(result):
        result.close()
        raise TransactionError(_DEFERRED)
    elif inspect.isawaitable(result) or inspect.isasyncgen(result) or isinstance(result, Future):
        raise TransactionError(_DEFERRED)


@contextmanager
def keep_transaction_open(db: sqlite3.Connection, own: Authorizer | None) -> Iterator[None]:
    """Deny the statements that would end the open transaction, and all statements once SQLite has ended it.

    `own` is the application's authorizer, which SQLite cannot report.
    """
    was_denied = False

    def authorize(action: int, first: str | None, second: str | None, *origin: str | None) -> int:
        nonlocal was_denied
        if action == sqlite3.SQLITE_TRANSACTION or not db.in_transaction:
            was_denied = True
            return sqlite3.SQLITE_DENY
        return sqlite3.SQLITE_OK if own is None else own(action, first, second, origin[0], origin[1])

    # SQLite authorizes a cached statement again only if a rollback has undone a change of the schema.
    db.execute("CREATE TEMP VIEW mqe_handling AS SELECT 1")
    db.set_authorizer(authorize)
    try:
        yield
    except Exception as error:
        if was_denied and not is_temporary(error):
            raise TransactionError(_ENDED) from error
        raise
    finally:
        # Only Python 3.11 and later can remove an authorizer.
        db.set_authorizer(own or (None if sys.version_info >= (3, 11) else lambda *_: sqlite3.SQLITE_OK))
    if was_denied or not db.in_transaction:
        raise TransactionError(_ENDED)
    db.execute("DROP VIEW temp.mqe_handling")
