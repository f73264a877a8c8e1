"""Sizes batches for the link and for the handler."""

from __future__ import annotations

import math

MESSAGES_MAX = 100
# The gateway can verify the repeats of this many puts.
PUTS_MAX = 64
BYTES_MAX = 128 * 1024
SHARE_MIN = 1 / 256
# A message that the device holds cannot be cancelled, and nothing can overtake it.
HOLD_SECONDS_MIN = 1.0
HOLD_SECONDS_MAX = 10.0
# The handlers of a batch may take this many times as long as its exchange.
HOLD_EXCHANGES = 4
# Puts and urgent messages wait for an exchange, so it should take no longer, or four round trips.
EXCHANGE_SECONDS = 2.0
EXCHANGE_ROUND_TRIPS = 4
FIRST_BYTES = 16 * 1024


class Pace:
    def __init__(self) -> None:
        # The fraction of a full batch that the link is trusted with.
        self._share = 1.0
        self._bytes_in_time: float = FIRST_BYTES
        self._round_trip_seconds = math.inf
        self._exchange_seconds = 0.0
        self._handler_seconds = math.inf
        self._usable_messages = MESSAGES_MAX

    def messages(self) -> int:
        by_handler = self.hold_seconds() / self._handler_seconds
        return max(1, int(min(MESSAGES_MAX * self._share, by_handler, self._usable_messages)))

    def puts(self) -> int:
        return max(1, int(PUTS_MAX * self._share))

    def bytes(self) -> int:
        return int(min(BYTES_MAX * self._share, self._bytes_in_time))

    def hold_seconds(self) -> float:
        return min(max(HOLD_EXCHANGES * self._exchange_seconds, HOLD_SECONDS_MIN), HOLD_SECONDS_MAX)

    def on_exchange(self, size: int, seconds: float) -> None:
        seconds = max(seconds, 1e-6)
        self._round_trip_seconds = min(self._round_trip_seconds, seconds)
        target = max(EXCHANGE_SECONDS, EXCHANGE_ROUND_TRIPS * self._round_trip_seconds)
        in_time = size * target / seconds
        # A small exchange shows only the round trip.
        self._bytes_in_time = in_time if seconds > target / 2 else max(in_time, FIRST_BYTES)
        self._exchange_seconds = seconds
        self._share = min(self._share * 2, 1.0)

    def on_broken_exchange(self) -> None:
        self._share = max(self._share / 4, SHARE_MIN)

    def on_handled(self, count: int, seconds: float, *, is_whole_batch: bool) -> None:
        self._handler_seconds = max(seconds / count, 1e-6)
        # The rest of a batch is sent again after each message that the handler declines.
        self._usable_messages = min(2 * (self._usable_messages if is_whole_batch else count), MESSAGES_MAX)
