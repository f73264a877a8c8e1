"""Exactly-once messaging over HTTP for devices of mqe-gateway. Start with `Device`."""

from ._device import Device
from ._errors import (
    AccessDeniedError,
    DeviceError,
    InvalidInputError,
    MovedError,
    Reject,
    Release,
    RestoredDatabaseError,
    StorageError,
    TransactionError,
)
from ._messages import Message, Put

__all__ = [
    "AccessDeniedError",
    "Device",
    "DeviceError",
    "InvalidInputError",
    "Message",
    "MovedError",
    "Put",
    "Reject",
    "Release",
    "RestoredDatabaseError",
    "StorageError",
    "TransactionError",
]
