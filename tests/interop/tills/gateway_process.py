"""A gateway process on loopback ports, and the MQ application that talks to its devices."""

from __future__ import annotations

import json
import re
import subprocess
from contextlib import closing
from dataclasses import dataclass
from http.client import HTTPConnection
from pathlib import Path
from typing import Any

from support import check, environment, run, wait_until

REPLIES = "DEV.QUEUE.1"
SMALL_QUEUE = "DEV.SMALL"
SMALL_QUEUE_DEPTH = 2
DEAD_LETTERS = "DEV.DEAD.LETTER.QUEUE"
# The gateway itself refuses the old state of a native device, and words that differently.
RESTORED = "restored|stored state that does not match"
# The delivery limit of the devices whose names start with SHOP.
DELIVERIES_MAX = 2

CONFIG = f"""
[queue_manager]
listen = "127.0.0.1:0"
mqsc = ["queues.mqsc"]

[devices]
listen = "127.0.0.1:0"
require_token = true
# To the gateway, a proxy that drops a response looks like a device that crashes on the message.
deliveries_max = 0
message_bytes_max = 10000000

[[class]]
name = "shops"
pattern = "SHOP*"
deliveries_max = {DELIVERIES_MAX}

[admin]
listen = "127.0.0.1:0"

[http]
listen = "127.0.0.1:0"
"""
TLS_CONFIG = """tls = true

[tls]
cert_file = "certs/server.pem"
key_file = "certs/server.key"
client_ca_file = "certs/ca.pem"
"""


@dataclass(frozen=True)
class Request:
    message_id: str
    body: str
    shop: str
    wants_result: bool


class Gateway:
    """With `tls`, the HTTP listener and the device CERTIFIED have certificates in `certs`."""

    def __init__(self, program: Path, folder: Path, *, tls: bool = False) -> None:
        self.folder = folder
        self.ports: dict[str, int] = {}
        self._program = program
        self._process: subprocess.Popen[bytes] | None = None
        self._request_count = 0
        folder.mkdir()
        if tls:
            self.command("certificates", "create", "certs", "--device", "CERTIFIED")
        (folder / "mqe-gateway.toml").write_text(CONFIG + (TLS_CONFIG if tls else ""))
        (folder / "queues.mqsc").write_text(
            f"DEFINE QLOCAL({SMALL_QUEUE}) MAXDEPTH({SMALL_QUEUE_DEPTH}) REPLACE\n"
        )

    def __enter__(self) -> Gateway:
        try:
            self.start()
        except BaseException:
            self.kill()
            raise
        return self

    def __exit__(self, *exception: object) -> None:
        self.kill()

    def start(self) -> None:
        ready = self.folder / "ready"
        log = self.folder / "gateway.log"
        with ready.open("wb") as stdout, log.open("ab") as stderr:
            process = subprocess.Popen(
                [self._program, "run"], cwd=self.folder, env=environment(), stdout=stdout, stderr=stderr
            )
        self._process = process
        wait_until("the gateway", lambda: ready.read_text().endswith("\n") or process.poll() is not None)
        check(process.poll() is None, f"the gateway did not start:\n{log.read_text()[-2000:]}")
        listeners = [word.split("=127.0.0.1:") for word in ready.read_text().split() if "=127." in word]
        self.ports = {name: int(port) for name, port in listeners}

    def kill(self) -> None:
        # Another program may get these ports next.
        self.ports = {}
        if self._process is not None:
            self._process.kill()
            self._process.wait()

    def command(self, *arguments: str, stdin: str = "") -> str:
        return run([self._program, *arguments], self.folder, stdin)

    def enrol(self, device: str) -> str:
        """Return the new device's token."""
        self.command("devices", "enrol", device, "--out", f"{device}.token")
        return (self.folder / f"{device}.token").read_text().split()[1]

    def request(
        self,
        device: str,
        count: int,
        *,
        reply_to: str = REPLIES,
        wants_result: bool = True,
        shop: str = "",
        padding: int = 0,
    ) -> list[Request]:
        """Put requests whose text and property need escaping in a URL or header."""
        first = self._request_count
        self._request_count += count
        bodies = [f"sale {number} für 5 €" + "." * padding for number in range(first, first + count)]
        shop = shop or f"Süd & Co+{first}=100%"
        options = ["--persistent", "--reply-to", reply_to, "--property", f"shop={shop}"]
        if wants_result:
            options += ["--property", "mqe_result=true"]
        puts = self._mq_tool("amqsput", f"ORDERS%{device}", "GATE1", *options, stdin="\n".join(bodies) + "\n")
        check(len(puts) == count, f"amqsput put {len(puts)} of {count} requests")
        return [Request(put["message_id"], body, shop, wants_result) for put, body in zip(puts, bodies)]

    def drain(self, queue: str) -> list[Any]:
        return self._mq_tool("amqsget", queue, "--wait", "0")

    def depth(self, queue: str) -> int:
        queues = json.loads(self.command("queues", "list", "--json"))
        return next(int(found["depth"]) for found in queues if found["name"] == queue)

    def check_no_dead_letters(self) -> None:
        check(self.depth(DEAD_LETTERS) == 0, "there are dead letters")

    def check_shown_as_restored(self, device: str) -> None:
        """Check that `status` and `devices show` tell the operator why the device has stopped."""
        for arguments in (["status"], ["devices", "show", device]):
            # `status` fails when it reports a problem.
            output = run([self._program, *arguments], self.folder, may_fail=True)
            lines = [line for line in output.splitlines() if re.search(RESTORED, line)]
            is_shown = any(device in arguments or device in line for line in lines)
            check(is_shown, f"`{' '.join(arguments)}` does not show {device} as restored:\n{output}")

    def waiting(self, device: str) -> int:
        """Return the number of messages that the device has not confirmed."""
        found = self._query(f"/devices/{device}")
        return int(found["waiting"] + found["in_doubt"])

    def in_doubt(self, device: str) -> int:
        return int(self._query(f"/devices/{device}")["in_doubt"])

    def results(self, request: Request) -> Any:
        return self._query(f"/deliveries/{request.message_id}")["results"]

    def _mq_tool(self, *arguments: str, stdin: str = "") -> list[Any]:
        server = f"DEV.APP.SVRCONN/TCP/127.0.0.1({self.ports['mq']})"
        output = self.command(*arguments, "--json", "--connect", server, stdin=stdin)
        return [json.loads(line) for line in output.splitlines()]

    def _query(self, route: str) -> Any:
        token = (self.folder / "mqe-data" / "admin.token").read_text().strip()
        with closing(HTTPConnection("127.0.0.1", self.ports["admin"], timeout=60)) as connection:
            connection.request("GET", "/v1" + route, headers={"Authorization": f"Bearer {token}"})
            response = connection.getresponse()
            body = response.read()
        check(response.status == 200, f"{route}: {response.status} {body!r}")
        return json.loads(body)
