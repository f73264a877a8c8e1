"""Gets the next whole message: polls for it, resumes its download, and lets urgent messages overtake that."""

from __future__ import annotations

import logging
import time
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field, replace
from urllib.parse import quote

from ._attempt import Attempt
from ._directory import DIGEST, FILES_MAX, SHORT, Directory
from ._download import Download
from ._exchange import Response, Stream, Unavailable, interrupt
from ._link import Link
from ._messages import FileMessage, Message, parse_message

# The first mismatch can come from a power cut. The later ones are of bodies fetched from their start.
MISMATCHES_MAX = 3

_log = logging.getLogger("mqe_device")


@dataclass(frozen=True)
class Delivery:
    """A message to settle. It lacks its body if that is corrupt or not needed."""

    message: Message
    etag: str
    digest: str
    is_corrupt: bool
    received: float = field(default_factory=time.monotonic)

    def has_expired(self) -> bool:
        expiry = self.message.expiry
        return expiry is not None and time.monotonic() >= self.received + expiry


class Inbox:
    def __init__(
        self,
        link: Link,
        directory: Directory,
        attempt: Attempt,
        needs_body: Callable[[Message], bool],
        *,
        body_files: bool,
        overtaking: bool,
    ) -> None:
        self.is_stopped = False
        self._link = link
        self._directory = directory
        self._attempt = attempt
        self._needs_body = needs_body
        self._body_files = body_files
        self._overtaking = overtaking
        # The digests of the unfinished downloads, by uid. Each has overtaken the one before it.
        self._unfinished: dict[str, str] = {}
        self._download: Download | None = None
        self._is_overtaking_due = False
        # The digest of a download whose uid the gateway no longer knows.
        self._orphan = ""
        # The count for the latest digest that had any.
        self._mismatches: dict[str, int] = {}

    def next(self, wait: int) -> Delivery | None:
        """Poll, or download for one turn. Returns None if no message is complete yet."""
        is_overtaking_due = self._is_overtaking_due
        # After a failure the download goes first, so that a failing poll cannot starve it.
        self._is_overtaking_due = False
        delivery = self._poll_urgent() if is_overtaking_due and self._unfinished else None
        if delivery is None and self._download is None and not self.is_stopped:
            delivery = self._resume() if self._unfinished else self._poll(wait)
        if delivery is None and self._download is not None and not self.is_stopped:
            delivery = self._advance(self._download)
        self._is_overtaking_due = self._overtaking
        return delivery

    def is_idle(self) -> bool:
        """Return whether no download has to be resumed or cleared away."""
        return self._download is None and not self._unfinished and not self._directory.sizes()

    def with_file(self, delivery: Delivery) -> Message:
        """Return the message for a handler. With `body_files`, this writes the file of a short one."""
        if not self._body_files or delivery.digest != SHORT:
            return delivery.message
        self._directory.remove(SHORT)
        self._directory.append(SHORT, [delivery.message.body])
        return FileMessage(delivery.message, self._directory.file(SHORT))

    def has_body(self, delivery: Delivery) -> bool:
        """Return False if a handler has moved the file of a download."""
        is_in_file = self._body_files and delivery.digest != SHORT
        return not is_in_file or delivery.digest in self._directory.sizes()

    def discard(self, digest: str) -> None:
        """Delete a body, unless an unfinished download has the same one."""
        if digest not in self._unfinished.values():
            self._directory.remove(digest)

    def stop(self) -> None:
        self.is_stopped = True
        download = self._download
        if download is not None:
            interrupt(download.stream.sock)

    def close(self) -> None:
        """Close the current response. The next turn resumes it."""
        download = self._download
        self._download = None
        if download is not None:
            self._link.release(download.stream)

    def _poll(self, wait: int) -> Delivery | None:
        sizes = self._directory.sizes()
        digest = self._orphan if self._orphan in sizes else next(iter(sizes), "")
        response = self._get(f"/messages/next?wait={wait}", digest)
        if response is None:
            return None
        if response.status == 204:
            self._directory.remove(SHORT, *sizes)
            return None
        return self._accept(response, digest)

    def _poll_urgent(self) -> Delivery | None:
        uid = next(reversed(self._unfinished))
        response = self._get(f"/messages/next?wait=0&overtake={quote(uid, safe='')}", "")
        if response is None:
            return None
        if response.stream is not None and response.headers.get("mq-uid") in self._unfinished:
            self._link.release(response.stream)
            return None
        return None if response.status == 204 else self._accept(response, "")

    def _resume(self) -> Delivery | None:
        uid, digest = next(reversed(self._unfinished.items()))
        response = self._get(f"/messages/{quote(uid, safe='')}/body", digest)
        if response is None:
            return None
        if response.status == 404:
            # After a move, the same body arrives with another uid.
            self._orphan = self._unfinished.pop(uid)
            return None
        if response.status == 410:
            _log.info("the download of %s was %s", uid, response.field("cause") or "withdrawn")
            self.discard(self._unfinished.pop(uid))
            return None
        return self._accept(response, digest)

    def _get(self, path: str, digest: str) -> Response | None:
        """Request what a file lacks. Returns None if the file was unusable and is deleted."""
        size = self._directory.sizes().get(digest, 0)
        # Repeat the last byte, because the range after a complete file would be refused.
        headers = {"Range": f"bytes={size - 1}-", "If-Range": f'"{digest}"'} if size else {}
        response = self._link.request("GET", path, headers)
        if size and response.status in (412, 416):
            self._directory.remove(digest)
            return None
        return response

    def _accept(self, response: Response, requested: str) -> Delivery | None:
        stream = response.stream
        try:
            if (stream is None and response.status != 200) or "mq-uid" not in response.headers:
                raise response.unavailable()
            digest = SHORT if stream is None else response.headers["mq-sha256"].lower()
            if stream is not None and not DIGEST.fullmatch(digest):
                raise Unavailable("the response has an invalid Mq-Sha256")
            earlier = self._unfinished.pop(response.headers["mq-uid"], digest)
            if earlier != digest:
                self.discard(earlier)
            if "mq-properties-length" in response.headers:
                response = self._with_properties(response)
            message = parse_message(response.headers, response.body)
            if stream is None or not self._needs_body(message):
                return _delivery(response.headers, digest, message)
            self._start(response, stream, digest, requested)
            return None
        finally:
            if stream is not None and (self._download is None or self._download.stream is not stream):
                self._link.release(stream)

    def _with_properties(self, response: Response) -> Response:
        uid = quote(response.headers["mq-uid"], safe="")
        properties = self._link.request("GET", f"/messages/{uid}/properties")
        if properties.status != 200 or str(len(properties.body)) != response.headers["mq-properties-length"]:
            raise properties.unavailable()
        return replace(response, headers={**response.headers, "mq-properties": properties.body.decode()})

    def _start(self, response: Response, stream: Stream, digest: str, requested: str) -> None:
        self.close()
        self._unfinished[response.headers["mq-uid"]] = digest
        if len(self._unfinished) > FILES_MAX:
            del self._unfinished[next(iter(self._unfinished))]
        # If the request did not name a file that exists, the next turn asks for the rest of that file.
        if digest == requested or not self._directory.sizes().get(digest):
            self._download = Download(response, stream, digest, self._directory)

    def _advance(self, download: Download) -> Delivery | None:
        try:
            is_complete = download.advance()
        except BaseException:
            # The stream may be ahead of the file.
            self.close()
            raise
        if is_complete or download.is_broken:
            self.close()
        return self._verify(download) if is_complete else None

    def _verify(self, download: Download) -> Delivery | None:
        uid = download.headers["mq-uid"]
        digest = download.digest
        message = parse_message(download.headers, b"")
        if download.is_intact():
            if self._body_files:
                message = FileMessage(message, self._directory.file(digest))
            else:
                message = replace(message, body=self._load(uid, digest))
            self._mismatches.pop(digest, None)
            self._unfinished.pop(uid, None)
            return _delivery(download.headers, digest, message)
        _log.warning("the download of %s does not match its digest", uid)
        self._directory.remove(digest)
        mismatches = self._mismatches.pop(digest, 0) + 1
        if mismatches < MISMATCHES_MAX:
            self._mismatches = {digest: mismatches}
            return None
        self._unfinished.pop(uid, None)
        return _delivery(download.headers, digest, message, is_corrupt=True)

    def _load(self, uid: str, digest: str) -> bytes:
        """Read a body. If it does not fit into memory, that counts as a failure on its message."""
        try:
            with self._attempt.during(uid):
                return self._directory.read(digest)
        except MemoryError:
            self._attempt.begin(uid)
            raise


def _delivery(
    headers: Mapping[str, str], digest: str, message: Message, *, is_corrupt: bool = False
) -> Delivery:
    return Delivery(message, headers.get("etag", "*"), digest, is_corrupt)
