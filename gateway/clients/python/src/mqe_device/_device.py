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
from ._batches import Batches, Received
from ._checkpoints import Checkpoints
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
from ._exchange import Interrupted, Unavailable
from ._handler import Authorizer, call_handler, check_handler
from ._inbox import Delivery, Inbox
from ._link import Backoff, Link
from ._lock import DatabaseLock
from ._messages import BINARY, TEXT, Message, Put, check_address, encode, put_headers
from ._outbox import Outbox
from ._storage_errors import SecondConnectionError, SecondConnectionGuard, database_outages, is_temporary
from ._store import Store

BACKOFF_FIRST_SECONDS = 0.1
POLL_SECONDS = 5
# How long a device that has been stopped waits for the gateway, to confirm its last batch.
LAST_REQUEST_SECONDS = 2.0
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
    default context for https. `poll_seconds` is the length of a long poll. By default that is 5 seconds,
    or three minutes where a put can interrupt it. After a failure, the delay doubles up to
    `backoff_seconds_max`.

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
        poll_seconds: int | None = None,
        backoff_seconds_max: int = 60,
        download_directory: str | os.PathLike[str] | None = None,
        body_files: bool = False,
        overtaking: bool = False,
        proxy: str | None = None,
        authorizer: Authorizer | None = None,
    ) -> None:
        if not isinstance(db, sqlite3.Connection):
            raise InvalidInputError("db must be a connection, as returned by sqlite3.connect")
        self._poll_seconds = (
            POLL_SECONDS if poll_seconds is None else check_number("poll_seconds", poll_seconds, 1, 30)
        )
        check_number("backoff_seconds_max", backoff_seconds_max, 1, 86_400)
        self._link = Link(addresses, device_id, token, tls, proxy)
        self._store = Store(db, device_id, authorizer)
        self._lock = DatabaseLock(self._store.file())
        self._checkpoints = Checkpoints(self._link, self._store)
        self._outbox = Outbox(self._link, self._store, self._checkpoints)
        self._batches = Batches(
            self._link,
            self._store,
            self._checkpoints,
            self._outbox,
            self._poll_seconds,
            polls_long=poll_seconds is None,
        )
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
        check_handler(handler)
        while not self._inbox.is_stopped:
            if not self._can_receive_batch() or self._receive_batch(handler).has_download:
                self._settle_between_calls(math.inf)
                self.receive(handler, self._poll_seconds)
        if self._receiving.remaining() == 0:
            self._settle_between_calls(LAST_REQUEST_SECONDS)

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
                    self._checkpoints.take()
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
        """Move the oldest put to `refused`, such as one that a proxy never passes. It may have been sent.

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
            self._checkpoints.invalidate()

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
                self._checkpoints.invalidate()
                self._outbox.forget_attempts()
                self._batches.forget_return()
            try:
                # If the database is busy now, the checkpoint finds the evidence.
                with suppress(Unavailable), database_outages():
                    self._checkpoints.state()
                    self._outbox.last_attempted_put()
                yield
            except RestoredDatabaseError as error:
                self._link.notify("/stopped", error.args[0], STOP_REPORT_ATTEMPTS)
                raise

    def _can_receive_batch(self) -> bool:
        # In a batch only the device's reports count towards the delivery limit.
        can_report = self._attempt.outlasts_crash
        return can_report and self._link.has_batches() and self._held is None and self._inbox.is_idle()

    def _receive_batch(self, handler: Callable[[Message], object]) -> Received:
        with self._operation():
            self._settle()
            if self._settlement is not None or self._receiving.remaining() > 0:
                self._send_some()
                self._pause(min(self._receiving.remaining(), self._until_next_put()), math.inf)
                return Received()
            received = self._exchange(fetches=True)
            try:
                is_whole_batch = self._handle_batch(handler, received.deliveries)
            except (Exception, SystemExit):
                with suppress(DeviceError):
                    self._settle_batch()
                raise
            if not is_whole_batch or (received.deliveries and self._inbox.is_stopped):
                self._settle_batch()
            return received

    def _handle_batch(self, handler: Callable[[Message], object], deliveries: list[Delivery]) -> bool:
        """Handle messages in order while each is confirmed, and return whether all were."""
        began = time.monotonic()
        begun = 0
        confirmed = 0
        try:
            for delivery in deliveries:
                is_stale = time.monotonic() > began + 2 * self._batches.pace.hold_seconds()
                if is_stale or self._inbox.is_stopped:
                    break
                begun += 1
                self._handle(handler, delivery)
                if self._settlement is None or self._settlement.method != "DELETE":
                    break
                self._settlement = None
                self._batches.confirm(delivery)
                confirmed += 1
        finally:
            is_whole_batch = confirmed == len(deliveries)
            if begun:
                self._batches.pace.on_handled(begun, time.monotonic() - began, is_whole_batch=is_whole_batch)
            self._give_back(deliveries[begun:])
        return is_whole_batch

    def _give_back(self, rest: list[Delivery]) -> None:
        # After a crash, the gateway repeats messages that have been handled.
        with suppress(sqlite3.Error):
            if rest and not any(self._store.is_handled(delivery.message.uid) for delivery in rest):
                self._batches.give_back(rest[0])

    def _settle_between_calls(self, seconds_max: float) -> None:
        if self._batches.has_settlements() and self._link.has_batches():
            with self._operation(), self._link.waiting_at_most(seconds_max):
                self._settle_batch()

    def _settle_batch(self) -> None:
        """Tell the gateway what has become of a batch, without fetching another."""
        if self._batches.has_settlements():
            self._exchange(fetches=False)
        self._settle()

    def _exchange(self, *, fetches: bool) -> Received:
        sends = False
        try:
            if self._until_next_put() == 0 and not self._batches.can_send_next_put():
                self._send_some()
            if fetches:
                self._report_failed_attempt()
            sends = self._until_next_put() == 0
            received = self._batches.exchange(
                sends=sends, until_put=self._until_next_put if fetches else None
            )
        except Interrupted:
            received = Received()
        except Unavailable as error:
            # A put that the link never passes must not delay receiving, so the next exchange has none.
            if sends:
                _postpone(self._sending, "send", error)
            elif not self._inbox.is_stopped and self._held is None:
                _postpone(self._receiving, "receive", error)
            return Received()
        if sends:
            self._on_puts_sent(received)
        if fetches:
            self._receiving.reset()
        return received

    def _poll(self, deadline: float) -> Delivery | None:
        if self._settlement is not None or self._receiving.remaining() > 0 or self._inbox.is_stopped:
            return None
        held = self._held
        self._held = None
        if held is not None and self._inbox.has_body(held) and not self._is_withdrawn(held.message):
            return held
        try:
            self._checkpoints.take_if_due()
            self._report_failed_attempt()
            wait = min(self._poll_seconds, self._until_next_put(), max(0.0, deadline - time.monotonic()))
            self._batches.forget_return()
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
                self._checkpoints.invalidate()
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
            self._checkpoints.take_if_due()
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
                if self._batches.can_send_next_put():
                    self._on_puts_sent(self._batches.exchange(sends=True))
                    if self._link.has_batches():
                        return
                else:
                    self._outbox.send_next()
                    self._sending.reset()
            except Unavailable as error:
                _postpone(self._sending, "send", error)
                return

    def _on_puts_sent(self, received: Received) -> None:
        if received.put_failure is None:
            self._sending.reset()
        else:
            _postpone(self._sending, "send", received.put_failure)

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
