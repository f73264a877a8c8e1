"""A till process, and the checks of what it has recorded and sent."""

from __future__ import annotations

import json
import re
import shutil
import socket
import sqlite3
import subprocess
from collections.abc import Callable, Sequence
from contextlib import ExitStack, closing
from pathlib import Path
from typing import Any

from gateway_process import Gateway, Request
from packages import Program
from proxy import Proxy
from support import Failure, check, check_equal, environment, run, wait_until


class Till:
    """An enrolled device. The first of its addresses is dead, and the second is a proxy to the gateway.

    `nginx` and `forward_proxy` are the ports of further proxies, which follow that one.
    """

    def __init__(
        self,
        program: Program,
        gateway: Gateway,
        name: str,
        *,
        fault_seed: int | None = None,
        tls: bool = False,
        nginx: int | None = None,
        forward_proxy: int | None = None,
    ) -> None:
        self.name = name
        self.is_http = program.is_http
        self._program = program
        self._gateway = gateway
        self._token = gateway.enrol(name)
        self.folder = gateway.folder / name
        self.folder.mkdir()
        self._state = self.folder / "state"
        self._copy = gateway.folder / f"{name}.copy"
        self._log = gateway.folder / f"{name}.log"
        self._process: subprocess.Popen[bytes] | None = None
        self._resources = ExitStack()
        listener = "http" if program.is_http else "devices"
        proxy = Proxy(lambda: forward_proxy or nginx or gateway.ports.get(listener), fault_seed)
        self.proxy = self._resources.enter_context(proxy)
        # A bound socket that does not listen refuses connections, and keeps other programs off its port.
        dead = self._resources.enter_context(socket.socket())
        dead.bind(("127.0.0.1", 0))
        scheme = ("https://" if tls else "http://") if program.is_http else ""
        ports = [dead.getsockname()[1], nginx if forward_proxy else self.proxy.port]
        self._variables = {"MQE_TOKEN": self._token}
        if forward_proxy:
            login = ":".join(program.proxy_login) + "@" if program.proxy_login else ""
            self._variables["MQE_PROXY"] = f"http://{login}127.0.0.1:{self.proxy.port}"
        self._addresses = ",".join(f"{scheme}127.0.0.1:{port}" for port in ports)

    def __enter__(self) -> Till:
        return self

    def __exit__(self, *exception: object) -> None:
        self.kill()
        self._resources.close()

    def start(self, **variables: str) -> None:
        self._process = self._spawn(self._log, variables)

    def kill(self) -> None:
        if self._process is not None:
            self._process.kill()
            self._process.wait()

    def limit_file_size(self, limit: str) -> None:
        """Set the running till's soft limit, in bytes or as "unlimited"."""
        assert self._process is not None
        run(["prlimit", "--pid", str(self._process.pid), f"--fsize={limit}:"], self.folder)

    def downloaded_bytes(self) -> int:
        return sum(file.stat().st_size for file in self.folder.glob("**/*downloads/*"))

    def check_running(self) -> None:
        if self._exit_status() is not None:
            raise Failure(f"{self.name} exited with {self._exit_status()}:\n{self._output()}")

    def wait_until(self, what: str, condition: Callable[[], object]) -> None:
        """Wait for a condition, and fail at once if the till exits."""

        def is_met() -> object:
            self.check_running()
            return condition()

        wait_until(f"{what} of {self.name}", is_met)

    def expect_error(self, pattern: str, **variables: str) -> None:
        """Start the till, which must fail with an error that matches, and must not print its token."""
        self.start(**variables)
        wait_until(f"{self.name} to exit with {pattern!r}", lambda: self._exit_status() is not None)
        output = self._output()
        check(self._exit_status() != 0, f"{self.name} exited with status 0:\n{output}")
        check(re.search(pattern, output) is not None, f"the error does not match {pattern!r}:\n{output}")
        check(variables.get("MQE_TOKEN", self._token) not in output, f"the error has the token:\n{output}")

    def expect_second_process_to_fail(self, pattern: str) -> None:
        log = self._log.with_suffix(".second")
        second = self._spawn(log, {})
        try:
            self.wait_until("the exit of a second process", lambda: second.poll() is not None)
        finally:
            second.kill()
        output = log.read_text(encoding="utf-8", errors="replace")
        is_refused = second.wait() != 0 and re.search(pattern, output) is not None
        check(is_refused, f"a second process did not fail with {pattern!r}:\n{output}")

    def back_up(self) -> None:
        """Copy the state. An HTTP till may be running."""
        if self.is_http:
            self._copy.mkdir()
            with self._database() as source, closing(sqlite3.connect(self._copy / "state")) as copy:
                source.backup(copy)
        else:
            shutil.copytree(self.folder, self._copy)

    def restore(self) -> None:
        shutil.rmtree(self.folder)
        shutil.copytree(self._copy, self.folder)

    def ledger(self) -> list[tuple[str, ...]]:
        if not self.is_http:
            lines = (self._state / "ledger").read_text(encoding="utf-8").split("\n")[:-1]
            return [tuple(map(json.loads, line.split("\t")[1:])) for line in lines]
        with self._database() as db:
            return db.execute("SELECT body, shop FROM ledger ORDER BY rowid").fetchall()

    def library_has(self, text: str) -> bool:
        """Return whether any of an HTTP library's tables holds the text."""
        with self._database() as db:
            tables = db.execute("SELECT name FROM sqlite_master WHERE type = 'table' AND name GLOB 'mqe_*'")
            rows = [row for (table,) in tables.fetchall() for row in db.execute(f"SELECT * FROM {table}")]
        return any(value in (text, text.encode()) for row in rows for value in row)

    def wait_until_done(self, last: Request) -> None:
        """Wait for the result of the last request, which follows all replies in the outbox."""
        self.wait_until("the last result", lambda: self._gateway.results(last)["applied"])
        self.wait_until("the confirmations", lambda: self._gateway.waiting(self.name) == 0)

    def check_ledger(self, requests: Sequence[Request]) -> None:
        check_equal("the ledger", self.ledger(), [(request.body, request.shop) for request in requests])

    def _spawn(self, log: Path, variables: dict[str, str]) -> subprocess.Popen[bytes]:
        command = [*self._program.command, self._addresses, self.name, str(self._state)]
        env = environment(**{**self._variables, **variables})
        with log.open("wb") as output:
            # The till inherits that SIGXFSZ is ignored, so a write beyond a size limit only fails.
            return subprocess.Popen(
                command, cwd=self.folder, env=env, stdout=output, stderr=output, restore_signals=False
            )

    def _database(self) -> closing[sqlite3.Connection]:
        return closing(sqlite3.connect(self._state, timeout=60))

    def _exit_status(self) -> int | None:
        return None if self._process is None else self._process.poll()

    def _output(self) -> str:
        return self._log.read_text(encoding="utf-8", errors="replace")[-4000:]


def check_replies(replies: Sequence[Any], requests: Sequence[Request]) -> None:
    found = [(reply["payload"], reply["correlation_id"]) for reply in replies]
    check_equal("the replies", found, [("done " + request.body, request.message_id) for request in requests])
