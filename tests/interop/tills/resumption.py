"""Resumes interrupted downloads with curl and wget, which must never succeed with a cut or joined file."""

from __future__ import annotations

import argparse
import enum
import itertools
import json
import random
import subprocess
import sys
import tempfile
from contextlib import ExitStack
from pathlib import Path

from gateway_process import Gateway
from proxy import Proxy
from proxy_servers import nginx
from support import DEADLINE_SECONDS, Failure, check, environment

# This exceeds the sockets' buffers, so the gateway has not sent the last byte when the link breaks.
LENGTH = 8_000_000
CUT_BYTES = 200_000
COMMANDS = {
    "curl": ["curl", "-q", "--noproxy", "*", "-sS", "-f", "-C", "-", "-o"],
    "wget": ["wget", "--no-config", "--no-proxy", "-nv", "--tries", "1", "-c", "-O"],
}


class Change(enum.Enum):
    """What happens to a message while its download is interrupted."""

    NONE = "unchanged"
    CANCELLED = "cancelled"
    REPLACED = "replaced"
    # The tools take a 416 to mean that their file is complete.
    SHORTENED = "replaced by less than the device has"


class Download:
    """One tool's download of a message to its own device."""

    def __init__(self, gateway: Gateway, name: str, tool: str, change: Change) -> None:
        self._gateway = gateway
        self._name = name
        self._tool = tool
        self._change = change
        self._token = gateway.enrol(name)
        self._file = gateway.folder / f"{name}.download"
        self._body = b""
        self._message_id = ""
        self._send(LENGTH)

    def interrupt(self, port: int) -> None:
        """Fetch the start of the message, and then change the message."""
        succeeded, _ = self._fetch(port, CUT_BYTES)
        self._check(not succeeded and self._file.stat().st_size > 0, "the download was not interrupted")

        if self._change is Change.CANCELLED:
            self._gateway.command("deliveries", "cancel", "--yes", self._message_id)
        elif self._change is Change.REPLACED:
            self._send(2 * CUT_BYTES)
        elif self._change is Change.SHORTENED:
            self._send(CUT_BYTES // 100)

    def resume(self, port: int) -> None:
        if self._change is Change.NONE:
            succeeded, received = self._fetch(port)
            self._check(succeeded and self._file.read_bytes() == self._body, "the resumption failed")
            self._check(received < LENGTH, "the download started again")
            return

        # A script may well repeat the command without deleting the file.
        for attempt in range(1, 4):
            if self._fetch(port)[0]:
                is_new_body = self._change is not Change.CANCELLED and self._file.read_bytes() == self._body
                size = self._file.stat().st_size
                self._check(is_new_body, f"attempt {attempt} succeeded with {size} invalid bytes")

        if self._change is not Change.CANCELLED:
            self._file.unlink()
            succeeded, _ = self._fetch(port)
            self._check(succeeded and self._file.read_bytes() == self._body, "the replacement is missing")

    def _send(self, length: int) -> None:
        self._body = random.Random(length).randbytes(length)
        (self._gateway.folder / "update").write_bytes(self._body)
        properties = ["--property", "mqe_replace=update", "--property", "mqe_track=true"]
        sent = self._gateway.command("send", self._name, "UPDATES", "--file", "update", "--json", *properties)
        self._message_id = json.loads(sent)["message_id"]

    def _fetch(self, port: int, cut_bytes: int = sys.maxsize) -> tuple[bool, int]:
        """Run the tool, and return whether it succeeded and how many bytes it was sent."""
        with Proxy(lambda: port) as proxy:
            proxy.cut_bytes = cut_bytes
            url = f"http://127.0.0.1:{proxy.port}/v1/devices/{self._name}/messages/next"
            header = f"Authorization: Bearer {self._token}"
            command = [*COMMANDS[self._tool], str(self._file), "--header", header, url]
            done = subprocess.run(
                command, env=environment(), capture_output=True, timeout=DEADLINE_SECONDS, check=False
            )
            return done.returncode == 0, proxy.response_bytes

    def _check(self, condition: bool, text: str) -> None:
        check(condition, f"{self._name}, {self._tool}, message {self._change.value}: {text}")


def check_resumptions(gateway: Gateway, prefix: str, *, behind_nginx: bool) -> None:
    def open_port(stack: ExitStack) -> int:
        return stack.enter_context(nginx(gateway)) if behind_nginx else gateway.ports["http"]

    def start_downloads(name: str, port: int) -> list[Download]:
        cases = enumerate(itertools.product(COMMANDS, Change))
        downloads = [Download(gateway, f"{name}{number}", tool, change) for number, (tool, change) in cases]
        for download in downloads:
            download.interrupt(port)
        return downloads

    with ExitStack() as stack:
        port = open_port(stack)
        for download in start_downloads(prefix, port):
            download.resume(port)
        interrupted = start_downloads(f"{prefix}.RESTART", port)

    gateway.kill()
    gateway.start()
    with ExitStack() as stack:
        port = open_port(stack)
        for download in interrupted:
            download.resume(port)
    gateway.check_no_dead_letters()


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--gateway", required=True, type=Path, help="the mqe-gateway program")
    parser.add_argument("--full", action="store_true", help="also run without nginx")
    arguments = parser.parse_args()
    try:
        with ExitStack() as stack:
            folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="resumption-")))
            gateway = stack.enter_context(Gateway(arguments.gateway.resolve(), folder / "gateway"))
            check_resumptions(gateway, "NGINX", behind_nginx=True)
            if arguments.full:
                check_resumptions(gateway, "DIRECT", behind_nginx=False)
    except Failure as failure:
        print(failure, file=sys.stderr)
        return 1
    return 0


if __name__ == "__main__":
    sys.exit(main())
