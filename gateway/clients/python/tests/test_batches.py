"""Tests of batches against a model of their route. The tills' suite runs them against a gateway."""

import gzip
import sqlite3
import tempfile
import threading
import unittest
from pathlib import Path
from unittest import mock
from urllib.parse import parse_qs

from fake_gateway import LOSE_REQUEST, LOSE_RESPONSE, TIMEOUT, DeviceTest, FakeGateway, Stall, page, response

from mqe_device import Device, Reject, RestoredDatabaseError, Wait
from mqe_device._batch import Item, decode, encode
from mqe_device._exchange import Response, Unavailable
from mqe_device._pace import Pace

BATCH = {"Content-Type": "application/vnd.mqe.batch"}


class BatchGateway(FakeGateway):
    def __init__(self):
        super().__init__()
        # The items of each batch that was applied.
        self.batches = []
        self.compresses = True

    def items(self, kind):
        return [item for batch in self.batches for item in batch if item.kind == kind]

    def perform(self, line, headers, body):
        if line.endswith("openapi.json"):
            return response(200, {"Content-Type": "application/json", "Mq-Batches": 1})
        if "/exchange" not in line:
            return super().perform(line, headers, body)
        answer = {**BATCH, "Accept-Encoding": "gzip" if self.compresses else "identity"}
        if headers["Mq-Checkpoint"] == "new":
            self.counter += 1
        elif headers["Mq-Checkpoint"]:
            _, skip_to, highest = map(int, headers["Mq-Checkpoint"].split("-"))
            if self.counter >= highest:
                return response(412, {"Mq-Incarnation": self.counter + 1})
            self.counter = max(self.counter + 1, skip_to)
        answer["Mq-Incarnation"] = self.counter
        items = decode(
            Response(200 if body else 204, {"content-encoding": headers["Content-Encoding"]}, body)
        )
        self.batches.append(items)
        confirmed = {item.headers["mq-uid"] for item in items if item.kind == "confirm"}
        self.messages = [message for message in self.messages if message["Mq-Uid"] not in confirmed]
        results = [self.put(index, item) for index, item in enumerate(items) if item.kind == "put"]
        for message in self.messages[: int(parse_qs(line.partition("?")[2])["messages"][0])]:
            results.append(
                Item("message", {name.lower(): value for name, value in message.items()}, b"order")
            )
        return response(200, answer, encode(results)) if results else response(204, answer)

    def put(self, index, item):
        single = super().perform("POST /queues/", item.headers, item.data)
        repeat = {"mq-repeat": "verified"} if b"verified" in single else {}
        return Item("outcome", {"index": index, "status": single[9:12].decode(), **repeat})


class BatchTest(DeviceTest):
    gateway_class = BatchGateway

    def database(self):
        folder = tempfile.TemporaryDirectory()
        self.addCleanup(folder.cleanup)
        self.path = Path(folder.name) / "till.db"
        db = sqlite3.connect(self.path)
        self.addCleanup(db.close)
        db.execute("PRAGMA journal_mode = WAL")
        return db

    def setUp(self):
        super().setUp()
        # The size of a batch must not depend on the speed of the machine.
        patch = mock.patch.object(Pace, "hold_seconds", lambda pace: 3_600)
        patch.start()
        self.addCleanup(patch.stop)

    def run_until(self, last, handler=None):
        def handle(message):
            (handler or self.answer)(message)
            if message.uid == last:
                self.device.stop()

        self.device.run(handle)

    def add(self, uids):
        for uid in uids:
            self.gateway.add(uid)

    def test_backlog_and_replies_take_few_requests_and_survive_lost_responses(self):
        uids = [str(number) for number in range(150)]
        self.add(uids)
        self.gateway.overrides["/exchange"] = [None, None, LOSE_RESPONSE, LOSE_RESPONSE]
        self.run_until(uids[-1])
        self.assertTrue(self.device.flush(TIMEOUT))
        self.assertEqual(self.ledger(), uids)
        self.assertEqual(self.gateway.bodies(), [uid.encode() for uid in uids])
        self.assertEqual(self.gateway.messages, [])
        self.assertLess(len(self.gateway.requests), 20)

    def test_restart_repeats_a_whole_batch_of_puts_without_alarm(self):
        self.device.flush(0)
        self.send(*map(str, range(70)))
        self.gateway.overrides["/exchange"] = [None, LOSE_RESPONSE]
        while len(self.gateway.puts) < 2:
            self.device.flush(0)
        self.open()
        self.assertTrue(self.device.flush(TIMEOUT))
        self.assertEqual(self.gateway.bodies(), [str(number).encode() for number in range(70)])

    def test_puts_are_compressed_only_once_the_gateway_has_agreed(self):
        for compresses in (True, False):
            self.reset()
            self.gateway.compresses = compresses
            self.send(*["sale " * 100] * 3)
            self.assertTrue(self.device.flush(TIMEOUT))
            codings = [
                headers["Content-Encoding"] for line, headers in self.gateway.requests if "/exchange" in line
            ]
            self.assertEqual(codings, [None, "gzip" if compresses else None])

    def test_rest_of_a_batch_is_returned_when_the_handler_does_not_confirm(self):
        for failure in (ValueError(), Wait(1), Reject()):
            self.reset()
            self.add("abcde")
            failures = [failure]

            def handle(message, failures=failures):
                if message.uid == "c" and failures:
                    raise failures.pop()
                self.record(message)

            if isinstance(failure, ValueError):
                self.assertRaises(ValueError, self.run_until, "e", handle)
            else:
                with mock.patch("mqe_device._link.Backoff.wait"):
                    self.run_until("e", handle)
            settlements = [(item.kind, item.headers["mq-uid"]) for item in self.gateway.batches[2]]
            self.assertEqual(settlements, [("confirm", "b"), ("return", "d")], failure)

    def test_handled_message_is_never_returned(self):
        self.add("abcd")
        self.db.execute("INSERT INTO mqe_handled (uid) VALUES ('d')")
        self.db.commit()
        self.run_until("b")
        self.assertEqual(self.gateway.items("return"), [])

    def test_restored_database_confirms_and_sends_nothing(self):
        self.add("a")
        self.run_until("a")
        self.send("sale")
        self.gateway.counter += 1
        self.open()
        self.assertRaises(RestoredDatabaseError, self.device.run, self.answer)
        self.assertEqual(self.gateway.bodies(), [b"a"])

    def test_lost_requests_hide_no_later_restore(self):
        self.add("ab")
        self.gateway.overrides["/exchange"] = [None, LOSE_REQUEST, LOSE_REQUEST]
        self.run_until("b")
        self.gateway.counter += 1
        self.open()
        self.assertRaises(RestoredDatabaseError, self.device.run, self.answer)

    def test_first_request_that_arrives_late_is_no_restore(self):
        self.add("ab")
        self.gateway.overrides["/exchange"] = [LOSE_REQUEST]
        self.run_until("b")
        self.gateway.counter += 1
        self.open()
        self.send("sale")
        self.assertTrue(self.device.flush(TIMEOUT))

    def test_lost_return_is_repeated_while_the_handler_waits(self):
        self.add("abc")
        self.gateway.overrides["messages=0"] = [LOSE_REQUEST]

        def handle(message):
            if message.uid == "b" and not self.gateway.items("return"):
                raise Wait(1)

        with mock.patch("mqe_device._link.Backoff.wait"):
            self.run_until("c", handle)
        self.assertEqual([item.headers["mq-uid"] for item in self.gateway.items("return")], ["c"])

    def test_only_one_put_is_repeated_while_its_queue_is_full(self):
        self.send(*"abcd")
        full = response(
            200, {**BATCH, "Accept-Encoding": "gzip"}, encode([Item("outcome", {"index": 0, "status": 503})])
        )
        self.gateway.overrides["/exchange"] = [None, full]
        self.assertTrue(self.device.flush(TIMEOUT))
        self.assertEqual([len(batch) for batch in self.gateway.batches], [0, 1, 3])

    def test_put_from_another_connection_interrupts_a_long_poll(self):
        polling = Stall(b"HTTP/1.1 200 -\r\nMq-Gateway: 1\r\nTransfer-Encoding: chunked\r\n\r\n1\r\n\n\r\n")
        self.gateway.overrides["wait=180"] = [polling]

        def sell():
            for _ in range(TIMEOUT * 100):
                if self.gateway.lines("wait=180"):
                    break
                threading.Event().wait(0.01)
            db = sqlite3.connect(self.path)
            with db:
                Device(self.gateway.url, "TILL:1", db).send("SALES", "tea")
            db.close()
            self.add("a")

        seller = threading.Thread(target=sell)
        seller.start()
        with mock.patch("mqe_device._link.RESPONSE_SECONDS", 3_600):
            self.run_until("a", self.record)
        seller.join()
        self.assertEqual(self.gateway.bodies(), [b"tea"])

    def test_firewall_that_refuses_batches_leaves_the_single_routes(self):
        self.gateway.overrides["/exchange"] = [page(403)] * 99
        self.add("ab")
        self.run_until("b")
        self.assertEqual(self.gateway.bodies(), [b"a", b"b"])
        self.assertEqual(len(self.gateway.lines("/exchange")), 1)


class FormatTest(unittest.TestCase):
    def test_cut_or_expanding_batch_is_an_outage(self):
        whole = encode([Item("message", {"mq-uid": "a"}, b"\n\nitem: end\n\n")])
        self.assertEqual(decode(Response(200, {}, b"\n\n" + whole))[0].data, b"\n\nitem: end\n\n")
        for length in range(len(whole)):
            self.assertRaises(Unavailable, decode, Response(200, {}, whole[:length]))
        for body in (gzip.compress(whole)[:-1], gzip.compress(b"\n" * 5_000_000 + whole)):
            self.assertRaises(Unavailable, decode, Response(200, {"content-encoding": "gzip"}, body))


class PaceTest(unittest.TestCase):
    def test_slow_handler_gets_few_messages(self):
        pace = Pace()
        self.assertEqual(pace.messages(), 1)
        for seconds, expected in [(0.001, 100), (0.25, 4), (5, 1)]:
            pace.on_handled(1, seconds, is_whole_batch=True)
            self.assertEqual(pace.messages(), expected)

    def test_batches_shrink_on_a_broken_link_and_grow_again(self):
        pace = Pace()
        pace.on_handled(1, 0.001, is_whole_batch=True)
        for _ in range(9):
            pace.on_broken_exchange()
        self.assertEqual((pace.messages(), pace.puts(), pace.bytes()), (1, 1, 512))
        for _ in range(8):
            pace.on_exchange(10_000, 0.1)
        self.assertEqual((pace.messages(), pace.puts()), (100, 64))

    def test_narrow_link_gets_what_it_carries_in_two_seconds(self):
        pace = Pace()
        pace.on_exchange(300, 0.1)
        pace.on_exchange(16_000, 4)
        self.assertEqual(pace.bytes(), 8_000)
