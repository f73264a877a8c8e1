"""The errors that the library raises, and the exceptions with which a handler declines a message."""

from __future__ import annotations


class DeviceError(Exception):
    """The base class of the library's errors. A network outage is not one of them."""


class InvalidInputError(DeviceError, ValueError):
    """An argument is not valid. Nothing was stored."""


class TransactionError(DeviceError):
    """The application has left a transaction open, or a handler's work would not commit as a whole."""


class InUseError(DeviceError):
    """Another process or thread receives or flushes on the same database."""


class AccessDeniedError(DeviceError):
    """The gateway refuses the device or its credentials. The outbox is unchanged."""


class MovedError(DeviceError):
    """The device has moved to a gateway that is not among its addresses. The outbox is unchanged."""


class StorageError(DeviceError):
    """The download directory is full or unusable. The gateway keeps the message."""


class RestoredDatabaseError(DeviceError):
    """The gateway has seen a later state of the device than the database has. See `Device.accept_restore`."""

    def __str__(self) -> str:
        return (
            f"the database was restored or copied, or another program uses this device id: {self.args[0]}. "
            "It may lack messages that were confirmed, and its outbox may hold puts that were sent. "
            "Put the latest database back or reconcile the data. "
            "In both cases, then call Device.accept_restore once"
        )


class Reject(Exception):
    """Raised by a handler to roll back its work and dead-letter the message, with an MQ reason code."""

    def __init__(self, reason: int = 2195) -> None:
        super().__init__(reason)
        self.reason = check_number("the reason", reason, 1, 65_535)


class Release(Exception):
    """Raised by a handler to roll back its work and get the message again.

    Later messages go first for `delay` seconds.
    """

    def __init__(self, delay: int = 0) -> None:
        super().__init__(delay)
        self.delay = check_number("the delay", delay, 0, 2**32 - 1)


class Wait(Exception):
    """Raised by a handler to roll back its work and be called again after `seconds`.

    Later messages wait too, and the attempt does not count towards the gateway's delivery limit.
    """

    def __init__(self, seconds: int = 1) -> None:
        super().__init__(seconds)
        self.seconds = check_number("the time", seconds, 1, 86_400)


def check_number(what: str, value: int, low: int, high: int) -> int:
    """Return `value` if it is an integer in the range."""
    if isinstance(value, bool) or not isinstance(value, int) or not low <= value <= high:
        raise InvalidInputError(f"{what} must be an integer from {low} to {high}, not {value!r}")
    return int(value)
