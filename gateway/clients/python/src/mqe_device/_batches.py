"""Confirms, sends and fetches with one request, if the gateway can do that (http-batches.md)."""

from __future__ import annotations

import math
import time
from collections.abc import Callable
from dataclasses import dataclass, field

from ._batch import Item, compress, decode, encode
from ._checkpoints import Checkpoints
from ._directory import SHORT
from ._exchange import Interrupted, Response, Unavailable
from ._inbox import Delivery
from ._link import AVOIDANCE_SECONDS, Link
from ._messages import Put, parse_message
from ._outbox import Outbox, PutAttempt
from ._pace import BYTES_MAX, Pace
from ._storage_errors import database_outages
from ._store import Store

LONG_POLL_SECONDS = 180
# The size of a message besides its data, as the gateway counts it.
ITEM_BYTES = 300


@dataclass
class Received:
    deliveries: list[Delivery] = field(default_factory=list)
    # Whether the next message must be fetched by a request of its own.
    has_download: bool = False
    # Why the first unfinished put must be repeated.
    put_failure: Unavailable | None = None


class Batches:
    def __init__(
        self,
        link: Link,
        store: Store,
        checkpoints: Checkpoints,
        outbox: Outbox,
        poll_seconds: int,
        *,
        polls_long: bool,
    ) -> None:
        self.pace = Pace()
        self._link = link
        self._store = store
        self._checkpoints = checkpoints
        self._outbox = outbox
        self._short_poll_seconds = poll_seconds
        self._long_poll_seconds = LONG_POLL_SECONDS if polls_long else poll_seconds
        self._confirmations: list[Item] = []
        self._returns: list[Item] = []
        self._may_compress: bool | None = None
        self._has_held_put = False
        self._long_poll_avoided_until = 0.0

    def has_settlements(self) -> bool:
        return bool(self._confirmations or self._returns)

    @database_outages()
    def can_send_next_put(self) -> bool:
        return self._link.has_batches() and all(
            size <= BYTES_MAX for size in self._store.waiting_put_sizes(1).values()
        )

    def confirm(self, delivery: Delivery) -> None:
        self._confirmations.append(Item("confirm", {"mq-uid": delivery.message.uid}))

    def give_back(self, delivery: Delivery) -> None:
        """State that neither this message nor any later one has been handled."""
        self._returns = [Item("return", {"mq-uid": delivery.message.uid, "if-match": delivery.etag})]

    def forget_return(self) -> None:
        """Call this before any other request for messages, after which the statement can be wrong."""
        self._returns = []

    @database_outages()
    def exchange(self, *, sends: bool, until_put: Callable[[], float] | None = None) -> Received:
        """Settle, and with `sends` put. With `until_put` also fetch, and wait no longer than that says."""
        self._link.connect()
        if not self._link.has_batches():
            return Received()
        attempts = self._outbox.begin(self._next_puts()) if sends else []
        items = [*map(_put_item, attempts), *self._confirmations, *self._returns]
        is_checkpoint_due = self._checkpoints.is_due(attempts[-1].put.id if attempts else 0)
        is_poll = not items and not is_checkpoint_due
        began = time.monotonic()
        if is_checkpoint_due:
            response = self._checkpoints.take_with(
                lambda expected: self._send(items, until_put is not None, expected)
            )
        elif items:
            response = self._send(items, until_put is not None, None)
        elif until_put is not None:
            response = self._poll(until_put)
        else:
            return Received()
        if response.status not in (200, 204):
            raise response.unavailable()

        received = decode(response)
        self._confirmations = []
        self._returns = []
        messages = [item for item in received if item.kind == "message"]
        # The lifetimes in a long response have run while it was on its way.
        sent = began if len(messages) > 1 else time.monotonic()
        size = sum(len(item.data) + ITEM_BYTES for item in [*items, *received])
        if not is_poll:
            self.pace.on_exchange(size, time.monotonic() - began)
        return Received(
            [_delivery(item, sent) for item in messages],
            any(item.kind == "download" for item in received),
            self._finish_puts(attempts, received),
        )

    def _next_puts(self) -> list[Put]:
        # The first checkpoint reserves the numbers.
        if self._store.state().counter is None:
            return []
        count = 0
        total = 0
        # The first response says whether later batches may be compressed. Nothing passes a held put.
        limit = 1 if self._may_compress is None or self._has_held_put else self.pace.puts()
        for size in self._store.waiting_put_sizes(limit).values():
            total += size
            if total > (self.pace.bytes() if count else BYTES_MAX):
                break
            count += 1
        return self._store.puts(refused=False, limit=count)

    def _finish_puts(self, attempts: list[PutAttempt], received: list[Item]) -> Unavailable | None:
        by_index = {item.headers.get("index"): item for item in received if item.kind == "outcome"}
        outcomes = [(attempt, _response(by_index.get(str(index)))) for index, attempt in enumerate(attempts)]
        try:
            with database_outages():
                self._outbox.finish(outcomes)
        except Unavailable as failure:
            self._has_held_put = True
            return failure
        self._has_held_put &= not attempts
        return None

    def _send(self, items: list[Item], fetches: bool, checkpoint: str | None) -> Response:
        headers = {} if checkpoint is None else {"Mq-Checkpoint": checkpoint}
        body = encode(items)
        if self._may_compress and (compressed := compress(body)):
            headers["Content-Encoding"] = "gzip"
            body = compressed
        query = f"messages={self.pace.messages()}&bytes={self.pace.bytes()}" if fetches else "messages=0"
        try:
            response = self._link.exchange(query, headers, body)
        except Unavailable:
            self.pace.on_broken_exchange()
            raise
        if "accept-encoding" in response.headers:
            self._may_compress = response.headers["accept-encoding"] == "gzip"
        if response.status == 408:
            self.pace.on_broken_exchange()
        return response

    def _poll(self, until_put: Callable[[], float]) -> Response:
        began = time.monotonic()
        seconds = (
            self._short_poll_seconds if began < self._long_poll_avoided_until else self._long_poll_seconds
        )
        seconds = math.ceil(min(seconds, until_put()))
        # An interruption costs a connection, so a put that is known to be due soon waits for the poll's end.
        may_be_interrupted = until_put() == math.inf
        try:
            # The gateway cannot know whether the device is still there, so it gets only one message.
            return self._link.exchange(
                f"messages=1&wait={seconds}", {}, b"", lambda: may_be_interrupted and until_put() == 0
            )
        except Unavailable as error:
            if not isinstance(error, Interrupted) and time.monotonic() > began + self._short_poll_seconds:
                self._long_poll_avoided_until = time.monotonic() + AVOIDANCE_SECONDS
            raise


def _put_item(attempt: PutAttempt) -> Item:
    put = attempt.put
    kind, name = ("result", "mq-message-id") if put.is_result else ("put", "queue")
    return Item(kind, {name: put.destination, **attempt.headers}, put.body)


def _response(outcome: Item | None) -> Response:
    if outcome is None or not outcome.headers.get("status", "").isdecimal():
        return Response(503, {}, b"")
    return Response(int(outcome.headers["status"]), outcome.headers, outcome.data)


def _delivery(item: Item, sent: float) -> Delivery:
    message = parse_message(item.headers, item.data)
    return Delivery(message, item.headers["etag"], SHORT, is_corrupt=False, received=sent)
