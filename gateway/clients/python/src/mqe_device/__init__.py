"""Exactly-once messaging over HTTP for devices of mqe-gateway. Start with `Device`."""

from ._device import Device
from ._errors import (
    AccessDeniedError,
    DeviceError,
    InUseError,
    InvalidInputError,
    MovedError,
    Reject,
    Release,
    RestoredDatabaseError,
    StorageError,
    TransactionError,
    Wait,
)
from ._messages import Message, Put

__all__ = [
    "AccessDeniedError",
    "Device",
    "DeviceError",
    "InUseError",
    "InvalidInputError",
    "Message",
    "MovedError",
    "Put",
    "Reject",
    "Release",
    "RestoredDatabaseError",
    "StorageError",
    "TransactionError",
    "Wait",
]
