"""The body of an exchange: items of header lines and data (http-batches.md#format)."""

from __future__ import annotations

import gzip
import zlib
from collections.abc import Iterable, Mapping
from dataclasses import dataclass

from ._exchange import Response, Unavailable

# The gateway's limit on the messages of a batch, after the conversion of their text and properties.
EXPANDED_BYTES_MAX = 4 * 1024 * 1024
COMPRESSED_BYTES_MIN = 256


@dataclass(frozen=True)
class Item:
    kind: str
    headers: Mapping[str, str]
    data: bytes = b""


def encode(items: Iterable[Item]) -> bytes:
    parts = []
    for item in items:
        length = {"length": str(len(item.data))} if item.data else {}
        lines = [
            f"{name}: {value}\n" for name, value in {"item": item.kind, **item.headers, **length}.items()
        ]
        parts += ["".join(lines).encode("latin-1"), b"\n", item.data]
    return b"".join([*parts, b"item: end\n\n"]) if parts else b""


def compress(batch: bytes) -> bytes | None:
    """Return None unless gzip makes the batch shorter."""
    if len(batch) < COMPRESSED_BYTES_MIN:
        return None
    compressed = gzip.compress(batch, compresslevel=6, mtime=0)
    return compressed if len(compressed) < len(batch) else None


def decode(response: Response) -> list[Item]:
    if response.status == 204:
        return []
    try:
        is_compressed = response.headers.get("content-encoding") == "gzip"
        return _parse(_decompress(response.body) if is_compressed else response.body)
    except (ValueError, KeyError, zlib.error) as error:
        raise Unavailable(f"the batch is incomplete or invalid: {error}") from error


def _decompress(body: bytes) -> bytes:
    decompressor = zlib.decompressobj(wbits=31)
    batch = decompressor.decompress(body, EXPANDED_BYTES_MAX)
    if not decompressor.eof:
        raise ValueError(f"its gzip stream does not end within {EXPANDED_BYTES_MAX} bytes")
    return batch


def _parse(batch: bytes) -> list[Item]:
    items: list[Item] = []
    # A long poll begins with empty lines.
    start = len(batch) - len(batch.lstrip(b"\n"))
    while True:
        end = batch.index(b"\n\n", start)
        headers = dict(line.split(": ", 1) for line in batch[start:end].decode("latin-1").split("\n"))
        kind = headers.pop("item")
        if kind == "end":
            return items
        length = int(headers.pop("length", "0"))
        if length < 0:
            raise ValueError("a length is negative")
        start = end + 2 + length
        items.append(Item(kind, headers, batch[end + 2 : start]))
