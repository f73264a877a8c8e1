"""The scenarios for a till behind nginx, with or without a forward proxy."""

from __future__ import annotations

from gateway_process import DELIVERIES_MAX, REPLIES, Gateway, Request
from proxy import Fault, Page
from support import check
from till_process import Till, check_replies

# Its encoding has 4,800 bytes, and nginx's buffer for a response's headers has 4,096.
LONG_PROPERTY = "é" * 800
DOWNLOAD_BYTES = 2_000_000

# Each page would decide something if a library took it for the gateway's response.
# A page below 500 for a batch makes a library use the single routes, so the later pages reach those.
EXCHANGE = rb"POST \S+/exchange|"
HTTP_PAGES = [
    Page(200, rb"HEAD "),
    Page(502, rb"POST \S+/exchange"),
    Page(200, EXCHANGE + rb"POST \S+/incarnations"),
    Page(400, EXCHANGE + rb"POST \S+/queues/"),
    Page(403, EXCHANGE + rb"GET \S+/messages/next"),
    Page(200, rb"POST \S+/incarnations"),
    Page(200, rb"DELETE \S+/messages/"),
    Page(400, rb"POST \S+/queues/"),
    Page(413, rb"POST \S+/queues/"),
    Page(200, rb"POST \S+/queues/"),
    Page(502, rb"POST \S+/results/"),
]
# A native connection starts with the length of HELLO, or with CONNECT.
NATIVE_PAGES = [Page(status, rb"CONNECT |\0", at_start=True) for status in (400, 403, 413, 200, 502)]


def error_pages_are_outages(till: Till, gateway: Gateway) -> None:
    pages = HTTP_PAGES if till.is_http else NATIVE_PAGES
    requests: list[Request] = []
    # One page for each request keeps the back-off short.
    for page in pages:
        till.proxy.page = page
        if not requests:
            till.start()
        elif page.at_start:
            till.proxy.break_connections()
        # A pending poll precedes the page, so it may take a second request to reach it.
        while True:
            requests += gateway.request(till.name, 1)
            till.wait_until_done(requests[-1])
            if till.proxy.page is None:
                break
            check(len(requests) < 3 * len(pages), f"the till has sent no request for {page}")
    till.check_ledger(requests)
    check_replies(gateway.drain(REPLIES), requests)


def long_property_arrives(till: Till, gateway: Gateway) -> None:
    requests = gateway.request(till.name, 1, shop=LONG_PROPERTY) + gateway.request(till.name, 1)
    till.start()
    till.wait_until_done(requests[-1])
    till.check_ledger(requests)
    check_replies(gateway.drain(REPLIES), requests)


def broken_links_are_not_failed_deliveries(till: Till, gateway: Gateway) -> None:
    """The link breaks between the till and the proxies, which hide that from the gateway."""
    # Only a message that is alone in flight can count as failed.
    requests = gateway.request(till.name, 1)
    # A batch is compressed, so only its type shows the message.
    mark = b"application/vnd.mqe.batch" if till.is_http else requests[0].body.encode()
    till.proxy.drop_responses(mark, DELIVERIES_MAX + 1)
    till.start()
    till.wait_until("the confirmation", lambda: gateway.waiting(till.name) == 0)
    check(till.proxy.drops_left == 0, "the message has arrived although its responses were dropped")
    gateway.check_no_dead_letters()

    requests += gateway.request(till.name, 7)
    till.proxy.start_faults(seed=1)
    till.wait_until_done(requests[-1])
    while set(till.proxy.faults) != set(Fault):
        check(len(requests) < 100, f"the only faults were {till.proxy.faults}")
        requests += gateway.request(till.name, 4)
        till.wait_until_done(requests[-1])
    till.check_ledger(requests)
    check_replies(gateway.drain(REPLIES), requests)


def long_download_resumes(till: Till, gateway: Gateway) -> None:
    text = "".join(f"{number:.<1000}" for number in range(DOWNLOAD_BYTES // 1000))
    gateway.command("send", till.name, "UPDATES", "--property", f"shop={LONG_PROPERTY}", stdin=text)
    till.proxy.cut_bytes = DOWNLOAD_BYTES // (DELIVERIES_MAX + 2)
    till.start()
    till.wait_until("the confirmation", lambda: gateway.waiting(till.name) == 0)
    gateway.check_no_dead_letters()
    till.wait_until("the ledger", till.ledger)
    check(till.ledger() == [(text, LONG_PROPERTY)], "the ledger does not have the message once")


CASES = [
    broken_links_are_not_failed_deliveries,
    error_pages_are_outages,
    long_download_resumes,
    long_property_arrives,
]
