"""Detects a restored or copied database by the gateway's counter of incarnations."""

from __future__ import annotations

import logging
import time
from collections.abc import Callable

from ._errors import DeviceError, RestoredDatabaseError
from ._exchange import ForeignPage, Response
from ._link import Link
from ._storage_errors import database_outages
from ._store import State, Store

# The gateway responds with these before it advances its counter.
_WITHOUT_EFFECT = (400, 404, 405, 408, 413, 415, 421)
_ANY_NUMBER = "new"

_log = logging.getLogger("mqe_device")


class Checkpoints:
    """A checkpoint advances the gateway's counter, and compares it with the database's.

    One precedes the first request, and any request that makes a commit irreversible: a confirmation or a new
    put. A copy from before that commit then has an old counter, even if it never sends anything.
    """

    def __init__(self, link: Link, store: Store) -> None:
        self._link = link
        self._store = store
        # Whether a checkpoint covers the last handled message, and the last put that one covers.
        self._is_current = False
        self._last_put = 0
        # The unanswered requests that are known to have had a range, which a later one invalidates.
        self._ranged_requests = 0

    def state(self) -> State:
        state = self._store.state()
        if state.restored is not None:
            raise RestoredDatabaseError(state.restored)
        return state

    def invalidate(self) -> None:
        self._is_current = False

    def is_due(self, put_id: int = 0) -> bool:
        return not self._is_current or put_id > self._last_put

    def take_if_due(self, put_id: int = 0) -> None:
        if self.is_due(put_id):
            self.take()

    def take(self) -> None:
        self.take_with(self._reserve)

    @database_outages()
    def take_with(self, request: Callable[[str], Response]) -> Response:
        """Take one with a request that reserves a number. It gets the value for Mq-Checkpoint."""
        last_put = self._store.last_put_id()
        counter = self.state().counter
        # Connect first, because every recorded request that gets no response weakens the comparison.
        self._link.connect()
        expected = self._begin(counter)
        try:
            response = request(expected)
        except DeviceError:
            self._cancel(expected)
            raise
        except ForeignPage as page:
            if not page.may_have_arrived:
                self._cancel(expected)
            raise
        text = response.headers.get("mq-incarnation", "")
        number = int(text) if text.isdecimal() else response.field("incarnation")
        if response.status not in (200, 201, 204, 412) or not isinstance(number, int):
            if response.status in _WITHOUT_EFFECT:
                self._cancel(expected)
            raise response.unavailable()
        self._ranged_requests = 0
        self._store.finish_reservation(number, time.time())
        if counter is not None and number <= counter:
            _log.warning("the gateway has lost part of this device's history; it may repeat messages")
        self._report_acceptance()
        self._is_current = True
        self._last_put = last_put
        return response

    def _begin(self, counter: int | None) -> str:
        requests = self._store.begin_reservation(time.time())
        if counter is None or not self._link.has_batches():
            return _ANY_NUMBER
        self._ranged_requests = min(self._ranged_requests + 1, requests)
        return f"{counter + 1}-{counter + self._ranged_requests}-{counter + requests}"

    def _cancel(self, expected: str) -> None:
        self._store.cancel_reservation()
        if expected != _ANY_NUMBER:
            self._ranged_requests -= 1

    def _reserve(self, expected: str) -> Response:
        if self._link.has_batches():
            return self._link.exchange("messages=0", {"Mq-Checkpoint": expected})
        return self._link.request("POST", "/incarnations")

    def _report_acceptance(self) -> None:
        if self._store.has_unreported_acceptance():
            response = self._link.request("DELETE", "/stopped")
            # An older gateway has no such report.
            if response.status not in (204, 404):
                raise response.unavailable()
            self._store.finish_acceptance()
