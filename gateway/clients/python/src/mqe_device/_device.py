"""The device: its public methods, and the order of its requests and commits."""

from __future__ import annotations

import logging
import math
import os
import sqlite3
import ssl
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from pathlib import Path
from urllib.parse import quote

from ._attempt import Attempt
from ._directory import Directory
from ._errors import (
    DeviceError,
    InvalidInputError,
    Reject,
    Release,
    RestoredDatabaseError,
    StorageError,
    TransactionError,
    Wait,
    check_number,
)
from ._exchange import ForeignPage, Unavailable
from ._handler import Authorizer, call_handler, check_handler
from ._inbox import Delivery, Inbox
from ._link import Backoff, Link
from ._lock import DatabaseLock
from ._messages import BINARY, TEXT, Message, Put, check_address, encode, put_headers
from ._storage_errors import SecondConnectionError, SecondConnectionGuard, database_outages, is_temporary
from ._store import State, Store

BACKOFF_FIRST_SECONDS = 0.1
# The number of puts between two polls, so that a long outbox does not hold up receiving.
PUTS_PER_TURN = 64
# The longest sleep, after which the device checks for `stop` and for puts from other connections.
PAUSE_SECONDS_MAX = 1.0
# A device that has stopped makes no later request, so a broken link must not lose its report.
STOP_REPORT_ATTEMPTS = 3

_log = logging.getLogger("mqe_device")


@dataclass(frozen=True)
class _Settlement:
    """The request that confirms, rejects or releases a message."""

    method: str
    path: str
    headers: Mapping[str, str] = field(default_factory=dict)


class Device:
    """Receives and sends exactly once and in order, with its state in the application's database.

    `addresses` are the URLs of the gateway's nodes, as a list or separated by commas. `tls` replaces the
    default context for https. `poll_seconds` is the length of a long poll, and so the longest delay for a put
    from another connection. After a failure, the delay doubles up to `backoff_seconds_max`.

    Long messages are downloaded into `download_directory`, by default beside the database. With `body_files`,
    every message has a `path`. With `overtaking`, messages of a higher priority are handled during downloads.

    `proxy` is the URL of a forward proxy. If the connection has an `authorizer`, pass that too, because the
    library sets its own during a handler.

    Only one process at a time may call `run`, `receive` and `flush` on a database. Other threads and
    processes can send through a `Device` with their own connection.
    """

    def __init__(
        self,
        addresses: str | Sequence[str],
        device_id: str,
        db: sqlite3.Connection,
        *,
        token: str | None = None,
        tls: ssl.SSLContext | None = None,
        poll_seconds: int = 5,
        backoff_seconds_max: int = 60,
        download_directory: str | os.PathLike[str] | None = None,
        body_files: bool = False,
        overtaking: bool = False,
        proxy: str | None = None,
        authorizer: Authorizer | None = None,
    ) -> None:
        if not isinstance(db, sqlite3.Connection):
            raise InvalidInputError("db must be a connection, as returned by sqlite3.connect")
        self._poll_seconds = check_number("poll_seconds", poll_seconds, 1, 30)
        check_number("backoff_seconds_max", backoff_seconds_max, 1, 86_400)
        self._link = Link(addresses, device_id, token, tls, proxy)
        self._store = Store(db, device_id, authorizer)
        self._lock = DatabaseLock(self._store.file())
        self._sending = Backoff(BACKOFF_FIRST_SECONDS, backoff_seconds_max)
        self._receiving = Backoff(BACKOFF_FIRST_SECONDS, backoff_seconds_max)
        if download_directory is None and (file := self._store.file()):
            download_directory = f"{file}-downloads"
        directory = Directory(None if download_directory is None else Path(download_directory).absolute())
        self._attempt = Attempt(self._store.file())
        if self._attempt.outlasts_crash:
            self._link.promise_failure_reports()
        self._inbox = Inbox(
            self._link, directory, self._attempt, self._is_new, body_files=body_files, overtaking=overtaking
        )
        self._settlement: _Settlement | None = None
        # The message to handle again. Polling for it would count towards the delivery limit.
        self._held: Delivery | None = None
        self._connection_guard = SecondConnectionGuard()
        # Only the last uid can be unconfirmed. Urgent messages could displace it before it is repeated.
        if overtaking and (uid := self._store.last_handled()):
            self._settlement = _Settlement("DELETE", _message_path(uid))
        # Whether a checkpoint covers the last handled message, and the last put that one covers.
        self._is_checked = False
        self._checked_put = 0
        # The last put that may have reached the gateway, which is unknown until the first checkpoint.
        self._attempted_put: int | None = None
        self._conflicting_put: int | None = None
        self._stops = 0

    def send(
        self,
        queue: str,
        body: str | bytes,
        *,
        properties: Mapping[str, str] | None = None,
        content_type: str | None = None,
        reply_to: str | None = None,
        correlation_id: str | None = None,
        priority: int | None = None,
        expiry: int | None = None,
    ) -> None:
        """Add a message for QUEUE or QUEUE@QMGR to the outbox. This needs no network.

        It is an INSERT on the application's connection, and commits with the application's other changes.
        `expiry` is in seconds from the message's arrival at the gateway.
        """
        headers = put_headers(
            content_type=content_type or (TEXT if isinstance(body, str) else BINARY),
            properties=properties,
            reply_to=reply_to,
            correlation_id=correlation_id,
            priority=priority,
            expiry=expiry,
        )
        self._store.add(check_address(queue), headers, encode(body), is_result=False)

    def reply(
        self,
        request: Message,
        body: str | bytes,
        *,
        properties: Mapping[str, str] | None = None,
        content_type: str | None = None,
    ) -> None:
        """Like `send`, to the request's reply-to queue and with its correlation id."""
        if request.reply_to is None:
            raise InvalidInputError("the message has no reply-to queue; check Message.reply_to first")
        self.send(
            request.reply_to,
            body,
            properties=properties,
            content_type=content_type,
            correlation_id=request.correlation_id,
        )

    def report_applied(self, message: Message) -> None:
        """Like `send`, for the result that the device has applied a message."""
        self._report(message, "applied")

    def report_failed(self, message: Message, text: str = "") -> None:
        """Like `report_applied`, for a failure. The gateway keeps 200 bytes of the text."""
        self._report(message, f"failed: {text[:200]}")

    def run(self, handler: Callable[[Message], object]) -> None:
        """Receive and send until `stop` is called, the handler raises, or a `DeviceError` occurs."""
        while not self._inbox.is_stopped:
            self.receive(handler)

    def receive(self, handler: Callable[[Message], object], timeout: float | None = None) -> bool:
        """Pass the next message to `handler`, and send the outbox before and afterwards.

        The handler runs in a transaction, which it must not end. An exception rolls it back and, unless it is
        `Reject`, `Release` or `Wait`, propagates and leaves the message unconfirmed. If the database or
        disk is full or busy, the handler is called again later instead.

        Returns False if no message arrived within `timeout` seconds. A request in progress can take longer.
        An unfinished download continues in the next call.
        """
        check_handler(handler)
        deadline = _deadline(timeout)
        with self._operation():
            # A confirmation from an earlier call would otherwise use up a short timeout.
            self._settle()
            while not self._inbox.is_stopped:
                self._send_some()
                delivery = self._poll(deadline)
                is_new = delivery is not None and self._handle(handler, delivery)
                self._settle()
                if is_new:
                    self._send_some()
                    return True
                # A new message may wait behind a repeated or expired one, so poll again after the deadline.
                if delivery is None and time.monotonic() >= deadline:
                    return False
                self._pause(min(self._receiving.remaining(), self._until_next_put()), deadline)
            return False

    def flush(self, timeout: float | None = None) -> bool:
        """Send the outbox without receiving. Returns False if puts still wait after `timeout` seconds.

        `stop` ends a call in progress. A later call still sends, so that a program can flush before it exits.
        """
        deadline = _deadline(timeout)
        with self._operation():
            stops = self._stops
            with suppress(Unavailable), database_outages():
                if self._store.has_unreported_acceptance():
                    self._checkpoint()
            while True:
                self._settle()
                self._send_some()
                if self._until_next_put() == math.inf:
                    return True
                if self._stops != stops or time.monotonic() >= deadline:
                    return False
                self._pause(self._sending.remaining(), deadline)

    def pending(self) -> list[Put]:
        """Return the puts that wait in the outbox, oldest first."""
        return self._store.puts(refused=False)

    def refused(self) -> list[Put]:
        """Return the puts that were refused for good. They are kept until `remove_refused`."""
        return self._store.puts(refused=True)

    def remove_refused(self, put: Put) -> None:
        """Delete a refused put. Like `send`, this is part of the application's transaction."""
        self._store.remove_refused(put)

    def resend(self, put: Put, queue: str | None = None) -> None:
        """Move a refused put to the end of the outbox, optionally for another queue. Safe to repeat."""
        if queue is not None and put.is_result:
            raise InvalidInputError("a result has no queue")
        self._store.resend(put, put.destination if queue is None else check_address(queue))

    def set_aside(self, put: Put) -> None:
        """Move a waiting put to `refused`, such as one that a proxy never passes. It may have been sent.

        Like `flush`, this must not run concurrently with `run`, `receive` or `flush`.
        """
        with self._operation():
            self._store.set_aside(put)

    def set_token(self, token: str | None) -> None:
        """Use another token from the next request on. Safe in any thread and in a handler."""
        self._link.set_token(token)

    def accept_restore(self, *, resend: bool) -> None:
        """Continue after `RestoredDatabaseError`, once no other copy of the database is in use.

        The pending puts may have been sent before. `resend` sends them again, or else they become `refused`.
        """
        # Do nothing without a restore, because new numbers could duplicate a put.
        if self._store.state().restored is not None:
            self._store.accept_restore(resend=resend)
            self._is_checked = False

    def stop(self) -> None:
        """Make `run` and `receive` return, now and in future. Safe in any thread and in a signal handler."""
        self._stops += 1
        self._inbox.stop()
        self._link.interrupt()

    def close(self) -> None:
        """Close the connections to the gateway, and let another process receive. The next call reconnects."""
        self._lock.release()
        self._inbox.close()
        self._link.close()

    def __enter__(self) -> Device:
        return self

    def __exit__(self, *exception: object) -> None:
        self.close()

    def _report(self, message: Message, result: str) -> None:
        if not message.wants_result or message.message_id is None:
            raise InvalidInputError("the message asks for no result; check Message.wants_result first")
        self._store.add(message.message_id, {"Content-Type": TEXT}, encode(result), is_result=True)

    @contextmanager
    def _operation(self) -> Iterator[None]:
        """Enclose a call that uses the network."""
        # An open transaction could contain puts that the application then rolls back.
        self._store.check_no_transaction()
        with self._lock.use() as has_changed_hands:
            if has_changed_hands:
                self._is_checked = False
                self._attempted_put = None
            try:
                # If the database is busy now, the checkpoint finds the evidence.
                with suppress(Unavailable), database_outages():
                    self._state()
                yield
            except RestoredDatabaseError as error:
                self._link.notify("/stopped", error.args[0], STOP_REPORT_ATTEMPTS)
                raise

    def _state(self) -> State:
        state = self._store.state()
        if state.restored is not None:
            raise RestoredDatabaseError(state.restored)
        return state

    @database_outages()
    def _checkpoint(self) -> None:
        """Advance the gateway's counter of incarnations, and compare it with the database's.

        This precedes the first request, and any request that makes a commit irreversible: a confirmation or a
        new put. A copy from before that commit then has an old counter, even if it never sends anything.
        """
        last_put = self._store.last_put_id()
        counter = self._state().counter
        # Connect first, because every recorded request that gets no response weakens the comparison.
        self._link.connect()
        self._store.begin_reservation(time.time())
        try:
            response = self._link.request("POST", "/incarnations")
        except DeviceError:
            self._store.cancel_reservation()
            raise
        except ForeignPage as page:
            if not page.may_have_arrived:
                self._store.cancel_reservation()
            raise
        number = response.field("incarnation")
        if response.status != 201 or not isinstance(number, int):
            if response.status in (404, 421):
                self._store.cancel_reservation()
            raise response.unavailable()
        self._store.finish_reservation(number, time.time())
        if counter is not None and number <= counter:
            _log.warning("the gateway has lost part of this device's history; it may repeat messages")
        if self._attempted_put is None:
            self._attempted_put = self._store.next_put_id()
        if self._store.has_unreported_acceptance():
            response = self._link.request("DELETE", "/stopped")
            # An older gateway has no such report.
            if response.status not in (204, 404):
                raise response.unavailable()
            self._store.finish_acceptance()
        self._is_checked = True
        self._checked_put = last_put

    def _poll(self, deadline: float) -> Delivery | None:
        if self._settlement is not None or self._receiving.remaining() > 0 or self._inbox.is_stopped:
            return None
        held = self._held
        self._held = None
        if held is not None and self._inbox.has_body(held) and not self._is_withdrawn(held.message):
            return held
        try:
            if not self._is_checked:
                self._checkpoint()
            self._report_failed_attempt()
            wait = min(self._poll_seconds, self._until_next_put(), max(0.0, deadline - time.monotonic()))
            delivery = self._inbox.next(math.ceil(wait))
        except Unavailable as error:
            if not self._inbox.is_stopped:
                _postpone(self._receiving, "receive", error)
            return None
        self._receiving.reset()
        return delivery

    @database_outages()
    def _report_failed_attempt(self) -> None:
        """Make an exception or crash count towards the delivery limit, before the message is sent again."""
        uid = self._attempt.unfinished()
        if not uid:
            return
        is_handled = self._store.is_handled(uid)
        self._link.connect()
        # A repeated report would count twice.
        self._attempt.end()
        if not is_handled:
            self._link.notify(f"{_message_path(uid)}/failed")

    def _is_withdrawn(self, message: Message) -> bool:
        """Return whether the gateway is known to have removed a held message, or made it a dead letter."""
        with suppress(Unavailable):
            return self._link.request("HEAD", f"{_message_path(message.uid)}/body").status in (404, 410)
        return False

    def _is_new(self, message: Message) -> bool:
        with suppress(Unavailable), database_outages():
            return message.expiry != 0 and not self._store.is_handled(message.uid)
        return message.expiry != 0

    def _handle(self, handler: Callable[[Message], object], delivery: Delivery) -> bool:
        """Decide how to settle a message, and return whether the handler has decided that."""
        message = delivery.message
        path = _message_path(message.uid)
        condition = {"If-Match": delivery.etag}
        is_called = False
        try:
            if self._store.is_handled(message.uid):
                self._settlement = _Settlement("DELETE", path)
            elif delivery.has_expired():
                # The gateway repeats an expired message only because the device might have stored it.
                self._settlement = _Settlement("POST", f"{path}/release", condition)
            elif delivery.is_corrupt:
                raise Reject
            else:
                is_called = True
                self._call(handler, delivery)
                self._settlement = _Settlement("DELETE", path)
                self._is_checked = False
        except Reject as rejection:
            self._settlement = _Settlement("POST", f"{path}/reject?reason={rejection.reason}")
        except Release as release:
            query = f"?delay={release.delay}" if release.delay else ""
            self._settlement = _Settlement("POST", f"{path}/release{query}", condition)
            # Keep the file for the next delivery.
            return True
        except Wait as wait:
            self._hold(delivery)
            self._receiving.wait(wait.seconds)
            return False
        except SecondConnectionError:
            self._hold(delivery)
            raise
        except (Exception, SystemExit) as error:
            if isinstance(error, Exception) and is_temporary(error):
                self._hold(delivery)
                _postpone(self._receiving, "store a message", Unavailable(f"{type(error).__name__}: {error}"))
                return False
            if isinstance(error, (TransactionError, StorageError)):
                # The program is at fault, and not the message.
                self._hold(delivery)
            elif is_called:
                self._attempt.begin(message.uid)
            raise
        self._inbox.discard(delivery.digest)
        return is_called

    def _call(self, handler: Callable[[Message], object], delivery: Delivery) -> None:
        try:
            # A restart while the transaction waits for another connection is not the message's fault.
            with self._store.handling(delivery.message.uid), self._attempt.during(delivery.message.uid):
                message = self._inbox.with_file(delivery)
                with self._connection_guard.watching():
                    call_handler(handler, message)
        except (Reject, Release) as decision:
            # A handler that declines after any error must not give up a good message for a full disk.
            if is_temporary(decision):
                raise Unavailable(str(decision.__cause__ or decision.__context__)) from decision
            raise

    def _hold(self, delivery: Delivery) -> None:
        self._held = delivery
        self._link.abort()

    def _settle(self) -> None:
        settlement = self._settlement
        if settlement is None or self._receiving.remaining() > 0:
            return
        try:
            if not self._is_checked:
                self._checkpoint()
            response = self._link.request(settlement.method, settlement.path, settlement.headers)
            if response.status != 204:
                raise response.unavailable()
        except Unavailable as error:
            _postpone(self._receiving, "settle a message", error)
            return
        self._settlement = None
        self._receiving.reset()

    def _send_some(self) -> None:
        for _ in range(PUTS_PER_TURN):
            if self._until_next_put() > 0:
                return
            try:
                self._send_next()
            except Unavailable as error:
                _postpone(self._sending, "send", error)
                return
            self._sending.reset()

    @database_outages()
    def _send_next(self) -> None:
        put = self._store.next_put()
        if put is None:
            return
        if not self._is_checked or put.id > self._checked_put:
            self._checkpoint()
        try:
            refusal = self._send_result(put) if put.is_result else self._send_message(put)
        except Unavailable as error:
            raise Unavailable(f"{put.destination}: {error}", error.retry_after) from error
        self._store.finish(put, refusal)
        if refusal is not None:
            _log.error("put %d to %s is kept as refused: %s", put.id, put.destination, refusal)

    def _send_message(self, put: Put) -> str | None:
        """Return the reason if the put is refused for good."""
        state = self._store.state()
        headers = {
            **put.headers,
            "Mq-Incarnation": str(state.incarnation),
            "Mq-Sequence": str(state.sequence),
        }
        is_first_attempt = put.id != self._attempted_put
        self._attempted_put = put.id
        response = self._link.request("POST", "/queues/" + quote(put.destination, safe=""), headers, put.body)
        repeat = response.headers.get("mq-repeat")
        # Only the latest number is ever repeated, and the gateway can always verify that one.
        if repeat == "unverified" or (repeat is not None and is_first_attempt):
            raise self._store.mark_restored(f"the gateway already has put number {state.sequence}")
        if response.status == 201:
            return None
        if response.status in (400, 403, 413, 422):
            return response.describe()
        if response.status == 409:
            # A gateway that was itself restored also responds with 409. A checkpoint then renews the numbers.
            self._checkpoint()
            if self._store.state().counter != self._store.state().incarnation:
                raise self._store.mark_restored(response.describe())
        raise response.unavailable()

    def _send_result(self, put: Put) -> str | None:
        """Like `_send_message`. A result needs no number, because repeating it changes nothing."""
        response = self._link.request("POST", "/results/" + quote(put.destination), put.headers, put.body)
        if response.status == 204:
            return None
        if response.status in (400, 404, 413):
            return response.describe()
        # 409 refuses a failure after a success, but is also the passing effect of another login.
        if response.status == 409 and put.body != b"applied":
            if self._conflicting_put == put.id:
                return response.describe()
            self._conflicting_put = put.id
        raise response.unavailable()

    def _until_next_put(self) -> float:
        with suppress(Unavailable), database_outages():
            if not self._store.next_put_id():
                return math.inf
        return self._sending.remaining()

    def _pause(self, seconds: float, deadline: float) -> None:
        seconds = min(seconds, PAUSE_SECONDS_MAX, deadline - time.monotonic())
        if seconds > 0:
            time.sleep(seconds)


def _message_path(uid: str) -> str:
    return "/messages/" + quote(uid, safe="")


def _deadline(timeout: float | None) -> float:
    return math.inf if timeout is None else time.monotonic() + timeout


def _postpone(backoff: Backoff, action: str, error: Unavailable) -> None:
    backoff.fail(error.retry_after)
    _log.warning("cannot %s; retrying in %.1f s: %s", action, backoff.remaining(), error)
