"""Numbers the waiting puts, and acts on their outcomes."""

from __future__ import annotations

import logging
from collections.abc import Sequence
from dataclasses import dataclass
from urllib.parse import quote

from ._checkpoints import Checkpoints
from ._exchange import Response, Unavailable
from ._link import Link
from ._messages import Put
from ._pace import PUTS_MAX
from ._storage_errors import database_outages
from ._store import Store

_log = logging.getLogger("mqe_device")


@dataclass(frozen=True)
class PutAttempt:
    """A put on its way to the gateway."""

    put: Put
    headers: dict[str, str]
    is_first: bool


class Outbox:
    def __init__(self, link: Link, store: Store, checkpoints: Checkpoints) -> None:
        self._link = link
        self._store = store
        self._checkpoints = checkpoints
        # The last put that may have reached the gateway, which is unknown at first.
        self._attempted_put: int | None = None
        self._conflicting_put: int | None = None

    def forget_attempts(self) -> None:
        self._attempted_put = None

    def last_attempted_put(self) -> int:
        """Return its id. An earlier process may have sent a full batch."""
        if self._attempted_put is None:
            self._attempted_put = max(self._store.waiting_put_sizes(PUTS_MAX), default=0)
        return self._attempted_put

    @database_outages()
    def send_next(self) -> None:
        """Send the oldest put with a request of its own."""
        put = self._store.next_put()
        if put is None:
            return
        self._checkpoints.take_if_due(put.id)
        (attempt,) = self.begin([put])
        route = "/results/" if put.is_result else "/queues/"
        try:
            response = self._link.request(
                "POST", route + quote(put.destination, safe=""), attempt.headers, put.body
            )
        except Unavailable as error:
            raise _about(put, error) from error
        self.finish([(attempt, response)])

    def begin(self, puts: Sequence[Put]) -> list[PutAttempt]:
        """Number the oldest puts. A result needs no number, because repeating it changes nothing."""
        attempted = self.last_attempted_put()
        state = self._store.state()
        sequence = state.sequence
        attempts = []
        for put in puts:
            headers = dict(put.headers)
            if not put.is_result:
                headers.update({"Mq-Incarnation": str(state.incarnation), "Mq-Sequence": str(sequence)})
                sequence += 1
            attempts.append(PutAttempt(put, headers, is_first=put.id > attempted))
        self._attempted_put = max([attempted, *(put.id for put in puts)])
        return attempts

    def finish(self, outcomes: Sequence[tuple[PutAttempt, Response]]) -> None:
        """Record the outcomes before the first put that must be repeated, and raise for that one."""
        finished = []
        try:
            for attempt, response in outcomes:
                judge = self._judge_result if attempt.put.is_result else self._judge_message
                finished.append((attempt.put, judge(attempt, response)))
        except Unavailable as error:
            self._record(finished)
            if response.status == 409 and not attempt.put.is_result:
                self._explain_conflict(response)
            raise _about(attempt.put, error) from error
        self._record(finished)

    def _explain_conflict(self, response: Response) -> None:
        # A gateway that was itself restored also responds with 409. A checkpoint then renews the numbers.
        self._checkpoints.take()
        state = self._store.state()
        if state.counter != state.incarnation:
            raise self._store.mark_restored(response.describe())

    def _record(self, finished: Sequence[tuple[Put, str | None]]) -> None:
        if finished:
            self._store.finish(finished)
        for put, refusal in finished:
            if refusal is not None:
                _log.error("put %d to %s is kept as refused: %s", put.id, put.destination, refusal)

    def _judge_message(self, attempt: PutAttempt, response: Response) -> str | None:
        """Return the reason if the put is refused for good."""
        repeat = response.headers.get("mq-repeat")
        # Only the latest numbers are ever repeated, and the gateway can always verify those.
        if repeat == "unverified" or (repeat is not None and attempt.is_first):
            raise self._store.mark_restored(
                f"the gateway already has put number {attempt.headers['Mq-Sequence']}"
            )
        if response.status == 201:
            return None
        if response.status in (400, 403, 413, 422):
            return response.describe()
        raise response.unavailable()

    def _judge_result(self, attempt: PutAttempt, response: Response) -> str | None:
        if response.status == 204:
            return None
        if response.status in (400, 404, 413):
            return response.describe()
        # 409 refuses a failure after a success, but is also the passing effect of another login.
        if response.status == 409 and attempt.put.body != b"applied":
            if self._conflicting_put == attempt.put.id:
                return response.describe()
            self._conflicting_put = attempt.put.id
        raise response.unavailable()


def _about(put: Put, error: Unavailable) -> Unavailable:
    return Unavailable(f"{put.destination}: {error}", error.retry_after)
