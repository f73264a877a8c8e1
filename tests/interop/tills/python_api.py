"""Checks the parts of the Python library that its till does not use: python_api.py GATEWAY FOLDER.

The suite runs this with the interpreter in which it has installed the wheel.
"""

from __future__ import annotations

import shutil
import sqlite3
import ssl
import sys
from pathlib import Path

from gateway_process import DEAD_LETTERS, REPLIES, Gateway
from support import DEADLINE_SECONDS, Failure, check, check_equal

from mqe_device import Device, Message, Reject, Release, RestoredDatabaseError

NAME = "CERTIFIED"


def open_device(gateway: Gateway, db: sqlite3.Connection) -> Device:
    """Log in with a client certificate instead of a token."""
    certs = gateway.folder / "certs"
    tls = ssl.create_default_context(cafile=certs / "ca.pem")
    tls.load_cert_chain(certs / f"{NAME}.pem", certs / f"{NAME}.key")
    return Device(f"https://127.0.0.1:{gateway.ports['http']}", NAME, db, tls=tls)


def send(device: Device, db: sqlite3.Connection, text: str) -> None:
    with db:
        device.send(REPLIES, text)
    check(device.flush(DEADLINE_SECONDS), f"{text!r} was not sent")


def check_sent(gateway: Gateway, expected: list[str]) -> None:
    check_equal("the puts", [message["payload"] for message in gateway.drain(REPLIES)], expected)


def options_reach_mq(gateway: Gateway, db: sqlite3.Connection) -> None:
    properties = {"note": "a&b=c+d%20 ü\r\nMq-Priority: 9"}
    with open_device(gateway, db) as device:
        with db:
            device.send(REPLIES, "ü", properties=properties, priority=3, correlation_id="AB", expiry=600)
        check(device.flush(DEADLINE_SECONDS), "the put was not sent")
    (message,) = gateway.drain(REPLIES)
    found = [message[name] for name in ("payload", "properties", "priority", "correlation_id")]
    check_equal("the put", found, ["ü", properties, 3, "AB".ljust(48, "0")])


def handler_can_decline(gateway: Gateway, db: sqlite3.Connection) -> None:
    rejected, released, failed = gateway.request(NAME, 3)
    decisions: list[Exception | None] = [Reject(), Release(delay=1), None, None]
    seen = []

    def handle(message: Message) -> None:
        seen.append(message.text)
        device.reply(message, message.text)
        decision = decisions.pop(0)
        if decision is not None:
            raise decision
        device.report_failed(message, "no paper")

    with open_device(gateway, db) as device:
        while decisions:
            check(device.receive(handle, DEADLINE_SECONDS), "a message is missing")
    check_equal("the deliveries", seen[:2], [rejected.body, released.body])
    check_equal("the later deliveries", sorted(seen[2:]), [released.body, failed.body])
    check_sent(gateway, seen[2:])
    check(gateway.depth(DEAD_LETTERS) == 1, "the rejected message is not a dead letter")
    check(gateway.results(failed)["failed"] == 1, "the failure was not reported")


def restored_gateway_is_not_blamed_on_device(gateway: Gateway, db: sqlite3.Connection) -> None:
    gateway.command("backup", "backup")
    # The new database gets an incarnation that the backup does not know.
    with open_device(gateway, db) as device:
        send(device, db, "lost with the gateway's store")
    gateway.kill()
    shutil.rmtree(gateway.folder / "mqe-data")
    gateway.command("restore", "backup")
    gateway.start()
    with open_device(gateway, db) as device:
        send(device, db, "after the restore")
    check_sent(gateway, ["after the restore"])


def accepted_restore_continues(gateway: Gateway, db: sqlite3.Connection) -> None:
    copy = sqlite3.connect(":memory:")
    with open_device(gateway, db) as device:
        send(device, db, "first")
        db.backup(copy)
        send(device, db, "second")
    with open_device(gateway, copy) as device:
        try:
            send(device, copy, "third")
        except RestoredDatabaseError:
            device.accept_restore(resend=True)
        else:
            raise Failure("the copy was not detected")
        send(device, copy, "fourth")
    check_sent(gateway, ["first", "second", "third", "fourth"])


def main() -> None:
    with Gateway(Path(sys.argv[1]), Path(sys.argv[2]), tls=True) as gateway:
        gateway.command("devices", "add", NAME)
        for case in (
            options_reach_mq,
            handler_can_decline,
            accepted_restore_continues,
            restored_gateway_is_not_blamed_on_device,
        ):
            case(gateway, sqlite3.connect(":memory:"))


if __name__ == "__main__":
    main()
