"""Received messages and puts, and their form in HTTP headers."""

from __future__ import annotations

import re
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from urllib.parse import parse_qsl, urlencode

from ._errors import InvalidInputError, check_number

# The gateway accepts 16 KiB of headers, but common proxies limit each to 8 KiB.
PROPERTIES_BYTES_MAX = 8_000
TEXT = "text/plain; charset=utf-8"
BINARY = "application/octet-stream"

_ADDRESS = re.compile(r"[A-Za-z0-9._%/]{1,48}(@[A-Za-z0-9._%/]{1,48})?")
_CORRELATION_ID = re.compile(r"([0-9A-Fa-f]{2}){1,24}")
_CONTENT_TYPE = re.compile(r"[!-~][ -~]{0,254}")


@dataclass(frozen=True)
class Message:
    """A received message. Its ids are hexadecimal, and `expiry` is its remaining lifetime in seconds.

    `ccsid` is the code page of a body that has an MQ format and was not converted to UTF-8.
    A member of an MQ message group has a `group_sequence`, and a segment a `segment_offset`.
    """

    uid: str
    queue: str
    body: bytes
    content_type: str
    properties: Mapping[str, str]
    message_id: str | None
    correlation_id: str | None
    reply_to: str | None
    priority: int
    expiry: int | None
    ccsid: int | None = None
    group_id: str | None = None
    group_sequence: int | None = None
    is_last_in_group: bool = False
    segment_offset: int | None = None
    is_last_segment: bool = False

    @property
    def text(self) -> str:
        """The body as text. Bytes that are not UTF-8 become U+FFFD."""
        return self.body.decode(errors="replace")

    @property
    def path(self) -> Path:
        """The file with the body, which the handler may move or copy. It is deleted afterwards."""
        raise InvalidInputError("the message has no file; create the Device with body_files=True")

    @property
    def wants_result(self) -> bool:
        """Whether the sender asks for `Device.report_applied` or `Device.report_failed`."""
        return self.properties.get("mqe_result", "").lower() == "true"


class FileMessage(Message):
    """A message whose body is read from its file, and only on request."""

    def __init__(self, message: Message, path: Path) -> None:
        vars(self).update(vars(message))
        self._path = path

    @property
    def path(self) -> Path:
        return self._path

    @property
    def body(self) -> bytes:
        return self._path.read_bytes()

    def __repr__(self) -> str:
        return f"Message(uid={self.uid!r}, queue={self.queue!r}, path={self._path!r})"


@dataclass(frozen=True)
class Put:
    """A message or result in the outbox.

    The destination is a queue, or for a result the id of its message. `refusal` says why it was given up.
    """

    id: int
    is_result: bool
    destination: str
    headers: Mapping[str, str]
    body: bytes
    refusal: str | None


def parse_message(headers: Mapping[str, str], body: bytes) -> Message:
    """Build a message from a response whose header names are in lower case."""
    return Message(
        uid=headers["mq-uid"],
        queue=headers["mq-queue"],
        body=body,
        content_type=headers.get("content-type", BINARY),
        properties=dict(parse_qsl(headers.get("mq-properties", ""), keep_blank_values=True)),
        message_id=headers.get("mq-message-id"),
        correlation_id=headers.get("mq-correlation-id"),
        reply_to=headers.get("mq-reply-to"),
        priority=int(headers.get("mq-priority", "0")),
        expiry=_number(headers, "mq-expiry"),
        ccsid=_number(headers, "mq-ccsid"),
        group_id=headers.get("mq-group-id"),
        group_sequence=_number(headers, "mq-group-sequence"),
        is_last_in_group=headers.get("mq-group-last") == "true",
        segment_offset=_number(headers, "mq-segment-offset"),
        is_last_segment=headers.get("mq-segment-last") == "true",
    )


def _number(headers: Mapping[str, str], name: str) -> int | None:
    return int(headers[name]) if name in headers else None


def put_headers(
    *,
    content_type: str,
    properties: Mapping[str, str] | None,
    reply_to: str | None,
    correlation_id: str | None,
    priority: int | None,
    expiry: int | None,
) -> dict[str, str]:
    """Validate a put's options, because an invalid header would be noticed only when the device is online."""
    headers = {"Content-Type": check_text(content_type, _CONTENT_TYPE, "a content type")}
    if properties:
        headers["Mq-Properties"] = _encode_properties(properties)
    if reply_to is not None:
        headers["Mq-Reply-To"] = check_address(reply_to)
    if correlation_id is not None:
        expected = "a correlation id of 1 to 24 bytes in hexadecimal"
        headers["Mq-Correlation-Id"] = check_text(correlation_id, _CORRELATION_ID, expected)
    if priority is not None:
        headers["Mq-Priority"] = str(check_number("the priority", priority, 0, 9))
    if expiry is not None:
        headers["Mq-Expiry"] = str(check_number("the expiry", expiry, 1, 2**32 - 1))
    return headers


def check_address(address: str) -> str:
    return check_text(address, _ADDRESS, "QUEUE or QUEUE@QMGR, each of 1 to 48 letters, digits and ._%/")


def check_text(value: str, pattern: re.Pattern[str], expected: str) -> str:
    if not isinstance(value, str) or not pattern.fullmatch(value):
        raise InvalidInputError(f"expected {expected}, not {value!r}")
    return value


def encode(value: str | bytes) -> bytes:
    if isinstance(value, (bytes, bytearray)):
        return bytes(value)
    if not isinstance(value, str):
        raise InvalidInputError(f"expected str or bytes, not {type(value).__name__}")
    try:
        return value.encode()
    except UnicodeEncodeError as error:
        raise InvalidInputError(f"the text is not valid Unicode: {error}") from error


def _encode_properties(properties: Mapping[str, str]) -> str:
    for name, value in properties.items():
        if not isinstance(name, str) or not name or not isinstance(value, str):
            raise InvalidInputError(f"the property {name!r} needs a name and a value of type str")
    encoded = urlencode([(encode(name), encode(value)) for name, value in properties.items()])
    if len(encoded) > PROPERTIES_BYTES_MAX:
        raise InvalidInputError(
            f"the encoded properties exceed {PROPERTIES_BYTES_MAX} bytes; move large values into the body"
        )
    return encoded
