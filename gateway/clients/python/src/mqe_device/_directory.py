"""The directory that keeps partial downloads under their digests."""

from __future__ import annotations

import hashlib
import os
import re
import shutil
import tempfile
import weakref
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from ._errors import StorageError

DIGEST = re.compile(r"[0-9a-f]{64}")
# Replaces the digest in the name of a body that was not downloaded.
SHORT = "short"
FILES_MAX = 4
# Free space that a download leaves, so that the database can still commit.
RESERVE_BYTES = 1024 * 1024


class Directory:
    """Is created at the first write. Without a path, it is a private temporary directory."""

    def __init__(self, path: Path | None) -> None:
        self._path = path

    def file(self, digest: str) -> Path:
        return self._create() / f"{digest}.part"

    def sizes(self) -> dict[str, int]:
        """Return the length of each partial download, the most recently written first."""
        if self._path is None:
            return {}
        with self._errors():
            found = {it.stem: it.stat() for it in self._path.glob("*.part") if DIGEST.fullmatch(it.stem)}
        order = sorted(found, key=lambda digest: found[digest].st_mtime_ns, reverse=True)
        return {digest: found[digest].st_size for digest in order}

    def prepare(self, digest: str, offset: int, missing: int) -> None:
        """Truncate a file to `offset`, and make sure that `missing` more bytes fit."""
        others = [other for other in self.sizes() if other != digest]
        self.remove(*others[FILES_MAX - 1 :])
        with self._errors():
            with self.file(digest).open("ab") as file:
                file.truncate(offset)
            shortage = missing + RESERVE_BYTES - shutil.disk_usage(self._create()).free
            if shortage > sum(size for other, size in self.sizes().items() if other != digest):
                raise OSError(f"the disk lacks {shortage} bytes")
        if shortage > 0:
            self.remove(*others)

    def append(self, digest: str, parts: Iterable[bytes]) -> None:
        with self._errors(), self.file(digest).open("ab") as file:
            file.writelines(parts)
            file.flush()
            os.fsync(file.fileno())

    def read(self, digest: str) -> bytes:
        with self._errors():
            return self.file(digest).read_bytes()

    def is_intact(self, digest: str) -> bool:
        actual = hashlib.sha256()
        with self._errors(), self.file(digest).open("rb") as file:
            while data := file.read(64 * 1024):
                actual.update(data)
        return actual.hexdigest() == digest

    def remove(self, *digests: str) -> None:
        if self._path is not None:
            for digest in digests:
                # The handler may have moved the file.
                with suppress(OSError):
                    (self._path / f"{digest}.part").unlink()

    def _create(self) -> Path:
        if self._path is None:
            self._path = Path(tempfile.mkdtemp(prefix="mqe-downloads-"))
            weakref.finalize(self, shutil.rmtree, self._path, ignore_errors=True)
        self._path.mkdir(mode=0o700, parents=True, exist_ok=True)
        return self._path

    @contextmanager
    def _errors(self) -> Iterator[None]:
        try:
            yield
        except OSError as error:
            raise StorageError(
                f"cannot store a message in {self._path or 'a temporary directory'}: {error}; "
                "free some space or set download_directory. The gateway keeps the message"
            ) from error
