"""The library's tables in the application's SQLite database."""

from __future__ import annotations

import json
import os
import sqlite3
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass

from ._errors import InvalidInputError, RestoredDatabaseError, TransactionError
from ._handler import Authorizer, keep_transaction_open
from ._messages import Put

# The last uid is not enough: after `devices reset`, other messages can overtake an unconfirmed one.
UIDS_KEPT = 1_000
# How long a request whose response was lost may still reach the gateway.
REQUEST_LIFETIME_SECONDS = 300
# The levels of PRAGMA synchronous.
_FULL = 2
_EXTRA = 3

_TABLES = (
    # `counter` is the last number from POST /incarnations, and `restored` the evidence of a restore.
    """mqe_state (device_id TEXT NOT NULL, counter INTEGER, incarnation INTEGER,
        sequence INTEGER NOT NULL DEFAULT 1, restored TEXT)""",
    # The requests for a number that may have advanced the gateway's counter beyond `counter`.
    "mqe_reservations (id INTEGER PRIMARY KEY, time REAL NOT NULL)",
    "mqe_handled (id INTEGER PRIMARY KEY, uid TEXT NOT NULL UNIQUE)",
    """mqe_outbox (id INTEGER PRIMARY KEY AUTOINCREMENT, is_result INTEGER NOT NULL,
        destination TEXT NOT NULL, headers TEXT NOT NULL, body BLOB NOT NULL, refusal TEXT)""",
)


@dataclass(frozen=True)
class State:
    device_id: str
    counter: int | None
    incarnation: int | None
    sequence: int
    restored: str | None


class Store:
    def __init__(self, db: sqlite3.Connection, device_id: str, authorizer: Authorizer | None) -> None:
        self._db = db
        self._authorizer = authorizer
        self._make_durable()
        with self.transaction():
            for table in _TABLES:
                self._execute(f"CREATE TABLE IF NOT EXISTS {table}")
            if not self._exists("mqe_state"):
                self._execute("INSERT INTO mqe_state (device_id) VALUES (?)", device_id)
        owner = self.state().device_id
        if owner != device_id:
            raise InvalidInputError(f"the database belongs to the device {owner}; give {device_id} its own")

    def check_no_transaction(self) -> None:
        if getattr(self._db, "autocommit", None) is False:
            raise TransactionError("with autocommit=False a transaction is always open; omit that argument")
        if self._db.in_transaction:
            raise TransactionError("the connection has an open transaction; commit it or roll it back first")

    @contextmanager
    def transaction(self) -> Iterator[None]:
        self.check_no_transaction()
        self._execute("BEGIN IMMEDIATE")
        try:
            yield
            self._execute("COMMIT")
        finally:
            if self._db.in_transaction:
                self._execute("ROLLBACK")

    @contextmanager
    def handling(self, uid: str) -> Iterator[None]:
        """Commit the enclosed work together with the uid."""
        with self.transaction():
            with keep_transaction_open(self._db, self._authorizer):
                yield
            row = self._execute("INSERT INTO mqe_handled (uid) VALUES (?)", uid).lastrowid
            self._execute("DELETE FROM mqe_handled WHERE id <= ? - ?", row, UIDS_KEPT)

    def is_handled(self, uid: str) -> bool:
        return self._exists("mqe_handled WHERE uid = ?", uid)

    def last_handled(self) -> str | None:
        row = self._execute("SELECT uid FROM mqe_handled ORDER BY id DESC LIMIT 1").fetchone()
        return None if row is None else str(row[0])

    def file(self) -> str:
        """Return the path of the database, which is empty for one in memory."""
        return os.fsdecode(self._execute("PRAGMA database_list").fetchall()[0][2])

    def state(self) -> State:
        query = "SELECT device_id, counter, incarnation, sequence, restored FROM mqe_state"
        return State(*self._execute(query).fetchone())

    def add(self, destination: str, headers: Mapping[str, str], body: bytes, *, is_result: bool) -> None:
        """Add a put with a single statement, which joins the application's transaction."""
        statement = "INSERT INTO mqe_outbox (is_result, destination, headers, body) VALUES (?, ?, ?, ?)"
        self._execute(statement, is_result, destination, json.dumps(headers), body)

    def puts(self, *, refused: bool, limit: int = -1) -> list[Put]:
        query = """SELECT id, is_result, destination, headers, body, refusal FROM mqe_outbox
            WHERE (refusal IS NOT NULL) = ? ORDER BY id LIMIT ?"""
        return [
            Put(put_id, bool(is_result), destination, json.loads(headers), body, refusal)
            for put_id, is_result, destination, headers, body, refusal in self._execute(query, refused, limit)
        ]

    def next_put(self) -> Put | None:
        return next(iter(self.puts(refused=False, limit=1)), None)

    def next_put_id(self) -> int:
        """Like `next_put`, without loading a body. Returns 0 if no put waits."""
        row = self._execute("SELECT id FROM mqe_outbox WHERE refusal IS NULL ORDER BY id LIMIT 1").fetchone()
        return 0 if row is None else int(row[0])

    def waiting_put_sizes(self, limit: int) -> dict[int, int]:
        """Return the sizes of the oldest puts, by id."""
        query = """SELECT id, length(destination) + length(headers) + length(body) FROM mqe_outbox
            WHERE refusal IS NULL ORDER BY id LIMIT ?"""
        return dict(self._execute(query, limit))

    def last_put_id(self) -> int:
        return int(self._execute("SELECT coalesce(max(id), 0) FROM mqe_outbox").fetchone()[0])

    def finish(self, puts: Sequence[tuple[Put, str | None]]) -> None:
        """End the oldest puts, each with the reason if it is refused."""
        with self.transaction():
            for put, refusal in puts:
                if refusal is None:
                    self._execute("DELETE FROM mqe_outbox WHERE id = ?", put.id)
                else:
                    self._execute("UPDATE mqe_outbox SET refusal = ? WHERE id = ?", refusal, put.id)
            numbered = sum(not put.is_result for put, _ in puts)
            self._execute("UPDATE mqe_state SET sequence = sequence + ?", numbered)

    def set_aside(self, put: Put) -> None:
        if put.id == self.next_put_id():
            self.finish([(put, "set aside by the application; it may have been sent before")])
        # A put's number follows from its position, and the gateway may already know it.
        elif self._exists("mqe_outbox WHERE id = ? AND refusal IS NULL", put.id):
            raise InvalidInputError("only the oldest waiting put can be set aside")

    def remove_refused(self, put: Put) -> None:
        self._execute("DELETE FROM mqe_outbox WHERE id = ? AND refusal IS NOT NULL", put.id)

    def resend(self, put: Put, destination: str) -> None:
        """Move a refused put to the end of the outbox."""
        statement = """INSERT INTO mqe_outbox (is_result, destination, headers, body)
            SELECT is_result, ?, headers, body FROM mqe_outbox WHERE id = ? AND refusal IS NOT NULL"""
        # A savepoint makes the two statements atomic also outside a transaction.
        self._execute("SAVEPOINT mqe_resend")
        try:
            self._execute(statement, destination, put.id)
            self.remove_refused(put)
        except BaseException:
            if self._db.in_transaction:
                self._execute("ROLLBACK TO mqe_resend")
            raise
        finally:
            if self._db.in_transaction:
                self._execute("RELEASE mqe_resend")

    def begin_reservation(self, now: float) -> int:
        """Record a request, and return the number of those that may advance the gateway's counter."""
        with self.transaction():
            self._execute("INSERT INTO mqe_reservations (time) VALUES (?)", now)
            return self._count_reservations()

    def cancel_reservation(self) -> None:
        """Forget the latest request, which is known to have had no effect."""
        with self.transaction():
            self._execute("DELETE FROM mqe_reservations WHERE id = (SELECT max(id) FROM mqe_reservations)")

    def finish_reservation(self, number: int, now: float) -> None:
        """Record the gateway's counter, which only this database's own requests may have advanced."""
        state = self.state()
        requests = self._count_reservations()
        if state.counter is not None and number > state.counter + requests:
            expected = state.counter + requests
            raise self.mark_restored(f"the gateway issued incarnation {number} instead of at most {expected}")
        steps = 1 if state.counter is None else max(1, number - state.counter)
        with self.transaction():
            self._execute("DELETE FROM mqe_reservations WHERE id = (SELECT max(id) FROM mqe_reservations)")
            oldest = "SELECT id FROM mqe_reservations ORDER BY id LIMIT ?"
            self._execute(f"DELETE FROM mqe_reservations WHERE id IN ({oldest})", steps - 1)
            # The other requests may still arrive. They expire, because each can hide one step of a copy.
            self._execute(
                "DELETE FROM mqe_reservations WHERE abs(time - ?) > ?", now, REQUEST_LIFETIME_SECONDS
            )
            self._execute("UPDATE mqe_state SET counter = ?", number)
            # A gateway that was restored from its own backup may not know the incarnation in use.
            if state.incarnation is None or number <= state.incarnation:
                self._execute("UPDATE mqe_state SET incarnation = ?, sequence = 1", number)

    def mark_restored(self, evidence: str) -> RestoredDatabaseError:
        """Store the evidence, so that a restart does not clear the error, and return the error."""
        with self.transaction():
            self._execute("UPDATE mqe_state SET restored = ?", evidence)
        return RestoredDatabaseError(evidence)

    def accept_restore(self, *, resend: bool) -> None:
        with self.transaction():
            self._execute("UPDATE mqe_state SET counter = NULL, incarnation = NULL, restored = NULL")
            self._execute("DELETE FROM mqe_reservations")
            self._execute("CREATE TABLE IF NOT EXISTS mqe_accepted (id INTEGER PRIMARY KEY)")
            self._execute("INSERT INTO mqe_accepted DEFAULT VALUES")
            if not resend:
                refusal = "set aside after a restore; it may have been sent before"
                self._execute("UPDATE mqe_outbox SET refusal = ? WHERE refusal IS NULL", refusal)

    def has_unreported_acceptance(self) -> bool:
        """Return whether the gateway has yet to learn of `accept_restore`."""
        return self._exists("sqlite_master WHERE name = 'mqe_accepted'") and self._exists("mqe_accepted")

    def finish_acceptance(self) -> None:
        with self.transaction():
            self._execute("DELETE FROM mqe_accepted")

    def _count_reservations(self) -> int:
        return int(self._execute("SELECT count(*) FROM mqe_reservations").fetchone()[0])

    def _make_durable(self) -> None:
        """A commit that a power failure undoes would lose a confirmed message."""
        if self._pragma("synchronous") == _FULL and self._pragma("journal_mode") != "wal":
            self.check_no_transaction()
            # FULL does not sync the deletion of a rollback journal. An old SQLite takes EXTRA for NORMAL.
            self._execute("PRAGMA synchronous = EXTRA")
            if self._pragma("synchronous") != _EXTRA:
                self._execute("PRAGMA synchronous = FULL")
        if self._pragma("synchronous") not in (_FULL, _EXTRA):
            raise InvalidInputError("the connection's commits are not durable; set PRAGMA synchronous = FULL")

    def _pragma(self, name: str) -> object:
        return self._execute(f"PRAGMA {name}").fetchall()[0][0]

    def _exists(self, source: str, *parameters: object) -> bool:
        return self._execute(f"SELECT 1 FROM {source}", *parameters).fetchone() is not None

    def _execute(self, statement: str, *parameters: object) -> sqlite3.Cursor:
        cursor = self._db.cursor()
        # The application may have set a row factory on its connection.
        cursor.row_factory = None
        return cursor.execute(statement, parameters)
