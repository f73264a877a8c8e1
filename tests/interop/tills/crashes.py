"""The scenario for every till: requests through kills and network faults, and then a restored state."""

from __future__ import annotations

import random
import time
from dataclasses import dataclass

from gateway_process import REPLIES, Gateway, Request
from packages import Program
from proxy import Fault
from support import check
from till_process import Till, check_replies

# The requests that are put ahead of the schedule, so that a fast till is still busy when it is killed.
LEAD = 10
# A till that is silent for this long is idle or backing off, and is killed in that state.
IDLE_SECONDS = 0.3


@dataclass(frozen=True)
class Counts:
    requests: int
    till_kills: int
    gateway_kills: int


SHORT = Counts(requests=40, till_kills=6, gateway_kills=1)
FULL = Counts(requests=1_000, till_kills=200, gateway_kills=10)


def survives_crashes(program: Program, gateway: Gateway, counts: Counts, seed: int) -> str:
    """Run the scenario, and return its statistics."""
    with Till(program, gateway, "TILL1", fault_seed=seed) as till:
        requests = gateway.request(till.name, 1)
        till.start()
        till.wait_until_done(requests[-1])
        till.kill()
        till.back_up()

        busy_kills = _kill_repeatedly(till, gateway, counts, random.Random(seed), requests)
        requests += gateway.request(till.name, counts.requests - len(requests))
        till.start()
        till.wait_until_done(requests[-1])
        till.kill()

        till.check_ledger(requests)
        check_replies(gateway.drain(REPLIES), requests)
        asked = [request for request in requests if request.wants_result]
        for request in asked:
            check(gateway.results(request)["applied"] == 1, f"{request.body!r} has no result")
        gateway.check_no_dead_letters()
        # The share depends on the speed of the machine, so the bound is low.
        check(busy_kills >= counts.till_kills // 10, f"only {busy_kills} kills interrupted work")
        check(set(till.proxy.faults) == set(Fault), f"the only faults were {till.proxy.faults}")
        faults = ", ".join(f"{count} {fault.value}" for fault, count in till.proxy.faults.items())

        # No request waits, so the till has nothing new to send.
        till.restore()
        till.expect_error("restored")
        gateway.check_shown_as_restored(till.name)
        till.check_ledger(requests[:1])
        check_replies(gateway.drain(REPLIES), [])
    return (
        f"{len(requests)} requests, {len(asked)} results, {counts.till_kills} kills of the till "
        f"({busy_kills} with replies outstanding), {counts.gateway_kills} of the gateway, {faults}"
    )


def _kill_repeatedly(
    till: Till, gateway: Gateway, counts: Counts, chance: random.Random, requests: list[Request]
) -> int:
    """Add to `requests` between the kills, and return how many kills left replies outstanding."""
    gateway_rounds = chance.sample(range(counts.till_kills), counts.gateway_kills)
    busy_kills = 0
    chunks_max = 16
    for number in range(counts.till_kills):
        scheduled = (counts.requests - LEAD - 1) * (number + 1) // counts.till_kills
        requests += gateway.request(till.name, scheduled + LEAD - len(requests), wants_result=number % 2 == 0)
        responses = till.proxy.responses
        till.start()
        _wait_for_random_moment(till, chance, responses, chunks_max)
        if number in gateway_rounds:
            gateway.kill()
            responses = till.proxy.responses
            gateway.start()
            _wait_for_random_moment(till, chance, responses, chunks_max)
        till.check_running()
        till.kill()
        replies = gateway.depth(REPLIES)
        busy_kills += replies < len(requests)
        # Adapt to the protocol's traffic per request, so that the kills spread over all requests.
        chunks_max = min(200, chunks_max * 5 // 4 + 1) if replies < scheduled else max(4, chunks_max * 2 // 3)
    return busy_kills


def _wait_for_random_moment(till: Till, chance: random.Random, responses: int, chunks_max: int) -> None:
    """Wait until the gateway has sent more than `responses` chunks, and then for some more traffic."""
    till.wait_until("a connection", lambda: till.proxy.wait_for_response(responses, IDLE_SECONDS))
    till.proxy.wait_for_chunks(till.proxy.chunks + chance.randrange(chunks_max), IDLE_SECONDS)
    # This moves the kill from the network request into the commits that follow it.
    time.sleep(chance.uniform(0, 0.004))
