"""The scenarios for faults at the till itself: a second process, and a full disk."""

from __future__ import annotations

import shutil
import subprocess
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from gateway_process import REPLIES, Gateway
from support import environment, run
from till_process import Till, check_replies

BODY_BYTES = 150_000
# This is enough for a library's own records, so the first write to fail is that of a message.
FREE_BYTES = 80_000
# How long the disk stays full after a message has arrived. Each library retries several times in it.
FULL_SECONDS = 1


def second_process_is_refused(till: Till, gateway: Gateway) -> None:
    requests = gateway.request(till.name, 1)
    till.start()
    till.wait_until_done(requests[-1])
    requests += gateway.request(till.name, 5)
    till.expect_second_process_to_fail("[Ii]n ?[Uu]se|another (process|program)")
    requests += gateway.request(till.name, 1)
    till.wait_until_done(requests[-1])
    till.check_ledger(requests)
    check_replies(gateway.drain(REPLIES), requests)


def full_disk_keeps_messages_in_order(till: Till, gateway: Gateway) -> None:
    with _tmpfs(till.folder) as is_mounted:
        try:
            requests = gateway.request(till.name, 1)
            till.start()
            till.wait_until_done(requests[-1])

            with _full_tmpfs(till.folder) if is_mounted else _file_size_limit(till):
                requests += gateway.request(till.name, 3, padding=BODY_BYTES) + gateway.request(till.name, 1)
                till.wait_until("a long message", lambda: gateway.in_doubt(till.name))
                time.sleep(FULL_SECONDS)
            till.wait_until_done(requests[-1])
            till.check_ledger(requests)
            check_replies(gateway.drain(REPLIES), requests)

            if not till.is_http:
                # A native download has its own file, which must outgrow the largest one so far.
                with _full_tmpfs(till.folder) if is_mounted else _file_size_limit(till):
                    requests += gateway.request(till.name, 1, padding=8 * BODY_BYTES)
                    till.wait_until("a download", lambda: till.downloaded_bytes() > FREE_BYTES // 2)
                    time.sleep(FULL_SECONDS / 2)
                till.wait_until_done(requests[-1])
                till.check_ledger(requests)
                check_replies(gateway.drain(REPLIES), requests[-1:])
        finally:
            till.kill()


@contextmanager
def _tmpfs(folder: Path) -> Iterator[bool]:
    """Mount a small file system if that is permitted, and yield whether it was."""
    command = ["mount", "-t", "tmpfs", "-o", "size=16m", "till", str(folder)]
    is_mounted = subprocess.run(command, env=environment(), capture_output=True, check=False).returncode == 0
    try:
        yield is_mounted
    finally:
        if is_mounted:
            run(["umount", folder], folder.parent)


@contextmanager
def _full_tmpfs(folder: Path) -> Iterator[None]:
    filler = folder / "filler"
    filler.write_bytes(bytes(shutil.disk_usage(folder).free - FREE_BYTES))
    yield
    filler.unlink()


@contextmanager
def _file_size_limit(till: Till) -> Iterator[None]:
    largest = max(file.stat().st_size for file in till.folder.rglob("*") if file.is_file())
    till.limit_file_size(str(largest + FREE_BYTES))
    yield
    till.limit_file_size("unlimited")


CASES = [full_disk_keeps_messages_in_order, second_process_is_refused]
