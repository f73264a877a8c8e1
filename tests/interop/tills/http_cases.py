"""The scenarios for the tills that use HTTP: refusals, a recent copy of the database, and TLS."""

from __future__ import annotations

from typing import Any

from gateway_process import REPLIES, SMALL_QUEUE, SMALL_QUEUE_DEPTH, Gateway
from packages import Program
from support import check, wait_until
from till_process import Till, check_replies


def outbox_survives_full_queue_and_wrong_token(program: Program, gateway: Gateway) -> None:
    with Till(program, gateway, "BLOCKED") as till:
        requests = gateway.request(till.name, 2 * SMALL_QUEUE_DEPTH, reply_to=SMALL_QUEUE)
        till.start()
        till.wait_until("a full queue", lambda: gateway.depth(SMALL_QUEUE) == SMALL_QUEUE_DEPTH)
        till.wait_until("receiving with a blocked outbox", lambda: len(till.ledger()) == len(requests))
        till.kill()
        replies: list[Any] = gateway.drain(SMALL_QUEUE)

        till.expect_error("token", MQE_TOKEN="not-the-token-of-this-device")
        till.start()
        till.wait_until_done(requests[-1])
        till.check_ledger(requests)
        check_replies(replies + gateway.drain(SMALL_QUEUE), requests)


def refused_put_is_kept(program: Program, gateway: Gateway) -> None:
    with Till(program, gateway, "REFUSED") as till:
        unknown = gateway.request(till.name, 1, reply_to="DEV.NO.SUCH.QUEUE")
        forbidden = gateway.request(till.name, 1, reply_to="SYSTEM.DEFAULT.LOCAL.QUEUE")
        accepted = gateway.request(till.name, 1)
        till.start()
        till.wait_until_done(accepted[-1])
        till.kill()
        till.check_ledger(unknown + forbidden + accepted)
        check_replies(gateway.drain(REPLIES), accepted)
        for request in unknown + forbidden:
            check(till.library_has("done " + request.body), f"the refused reply to {request.body!r} is lost")


def copy_of_running_till_is_detected(program: Program, gateway: Gateway) -> None:
    """The copy lacks a single request, and the till was not restarted in between."""
    with Till(program, gateway, "COPIED") as till:
        requests = gateway.request(till.name, 1)
        till.start()
        till.wait_until_done(requests[-1])
        till.back_up()
        requests += gateway.request(till.name, 1)
        till.wait_until_done(requests[-1])
        till.kill()
        till.restore()
        # Restarting must not clear the error.
        for _ in range(2):
            till.expect_error("restored")
        gateway.check_shown_as_restored(till.name)
        check_replies(gateway.drain(REPLIES), requests)


def tls_needs_trusted_ca(program: Program, gateway: Gateway) -> None:
    with Till(program, gateway, "SECURE", tls=True) as till:
        requests = gateway.request(till.name, 2)
        till.start()
        wait_until("a failed handshake", lambda: till.proxy.closed_connections)
        till.kill()
        till.check_ledger([])

        till.start(**program.trust(gateway.folder / "certs/ca.pem"))
        till.wait_until_done(requests[-1])
        till.check_ledger(requests)
        check_replies(gateway.drain(REPLIES), requests)
