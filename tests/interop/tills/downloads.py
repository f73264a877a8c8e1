"""A long message reaches a till over a link that breaks, through kills of both ends."""

from __future__ import annotations

import sys

from gateway_process import Gateway
from packages import Program
from support import check
from till_process import Till

LENGTH = 6_000_000
# The allowance for headers and for the responses to other requests.
OVERHEAD_MAX = 60_000


def long_message_resumes(program: Program, gateway: Gateway) -> None:
    text = "".join(f"{number:.<1000}" for number in range(LENGTH // 1000))
    (gateway.folder / "update").write_text(text)
    with Till(program, gateway, "UPDATED") as till:
        gateway.command("send", till.name, "UPDATES", "--file", "update", "--property", "shop=1")
        till.proxy.cut_bytes = LENGTH // 5
        till.proxy.total_bytes_max = LENGTH * 9 // 10
        till.start()
        till.wait_until("more than one connection carries", lambda: till.downloaded_bytes() > LENGTH // 4)
        till.kill()
        gateway.kill()
        missing = LENGTH - till.downloaded_bytes()
        gateway.start()
        sent_before = till.proxy.response_bytes
        till.proxy.cut_bytes = sys.maxsize
        till.proxy.total_bytes_max = sys.maxsize
        till.start()
        till.wait_until("the confirmation", lambda: gateway.waiting(till.name) == 0)
        till.wait_until("the ledger", lambda: till.ledger())
        till.kill()
        check(till.ledger() == [(text, "1")], "the ledger does not have the message once")
        sent = till.proxy.response_bytes - sent_before
        check(missing <= sent < missing + OVERHEAD_MAX, f"{sent} bytes were sent for the missing {missing}")
