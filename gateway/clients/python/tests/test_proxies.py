"""Tests that only the gateway's own responses decide anything, and the requests that a proxy needs."""

import sqlite3
import subprocess
import sys
import tempfile
import threading
from pathlib import Path

from fake_gateway import LOSE_REQUEST, LOSE_RESPONSE, TIMEOUT, DeviceTest, page, response

from mqe_device import InvalidInputError, RestoredDatabaseError

STATUSES = (200, 201, 302, 400, 401, 403, 404, 407, 409, 410, 412, 413, 421, 422, 502)


class ProxyTest(DeviceTest):
    def test_no_page_decides_anything(self):
        for is_older in (False, True):
            for part in ("HEAD", "/incarnations", "/next", "DELETE", "/queues/"):
                with self.subTest(is_older=is_older, part=part):
                    self.reset()
                    self.open(backoff_seconds_max=1)
                    self.gateway.is_older = is_older
                    for status in STATUSES:
                        self.device.close()
                        self.gateway.overrides[part] = [page(status)]
                        self.gateway.add(str(status))
                        self.assertTrue(
                            self.device.receive(self.answer, TIMEOUT) and self.device.flush(TIMEOUT)
                        )
                    self.assertEqual(self.ledger(), [str(status) for status in STATUSES])
                    self.assertEqual(self.gateway.bodies(), [str(status).encode() for status in STATUSES])

    def test_json_of_a_proxy_does_not_refuse_a_put(self):
        self.gateway.overrides["/queues/"] = [
            page(400, {"Content-Type": "application/json"}, b'{"error": "no"}')
        ]
        self.send("sale")
        self.assertTrue(self.device.flush(TIMEOUT))
        self.assertEqual(self.gateway.bodies(), [b"sale"])

    def test_pages_do_not_hide_a_restore_which_is_reported_until_it_is_accepted(self):
        for part in ("HEAD", "/incarnations"):
            self.reset()
            self.device.receive(self.record, 0)
            self.open()
            self.gateway.counter += 1
            self.gateway.overrides[part] = [page(200)] * 5
            for _ in range(2):
                self.assertRaises(RestoredDatabaseError, self.device.receive, self.record, TIMEOUT)
            self.device.accept_restore(resend=True)
            for _ in range(2):
                self.open()
                self.device.receive(self.record, 0)
            self.assertEqual(
                [line.split()[0] for line in self.gateway.lines("/stopped")], ["POST", "POST", "DELETE"]
            )

    def test_report_of_a_stop_outlasts_a_broken_link(self):
        self.device.receive(self.record, 0)
        self.open()
        self.gateway.counter += 1
        self.gateway.overrides["/stopped"] = [LOSE_REQUEST]
        self.assertRaises(RestoredDatabaseError, self.device.receive, self.record, TIMEOUT)
        self.assertEqual(len(self.gateway.lines("/stopped")), 2)

    def test_forward_proxy_gets_the_whole_url_and_its_own_credentials(self):
        self.open("http://gate.invalid:8080/mq", proxy=self.gateway.url.replace("//", "//shop:p%40ss@"))
        self.send("sale")
        self.assertTrue(self.device.flush(TIMEOUT))
        line, headers = self.gateway.requests[-1]
        self.assertEqual(line, "POST http://gate.invalid:8080/mq/v1/devices/TILL%3A1/queues/SALES")
        self.assertEqual(
            (headers["Host"], headers["Proxy-Authorization"]), ("gate.invalid:8080", "Basic c2hvcDpwQHNz")
        )
        for proxy in ("proxy:3128", "https://proxy:3128", "http://proxy", "http://proxy:3128/path"):
            self.assertRaises(InvalidInputError, self.open, proxy=proxy)

    def test_separate_properties_are_fetched(self):
        found = []
        self.gateway.add("a", {"Mq-Properties-Length": 6})
        self.gateway.add_download("b", b"update", {"Mq-Properties-Length": 6})
        self.gateway.overrides["/properties"] = [
            response(404),
            *[response(200, {"Mq-Uid": "a"}, b"shop=1")] * 2,
        ]
        for _ in range(2):
            self.device.receive(lambda message: found.append((message.text, message.properties)), TIMEOUT)
        self.assertEqual(found, [("order", {"shop": "1"}), ("update", {"shop": "1"})])

    def test_failure_of_a_handler_is_reported(self):
        self.gateway.add("a")
        self.assertRaises(ZeroDivisionError, self.device.receive, lambda message: 1 / 0, TIMEOUT)
        self.assertRaises(SystemExit, self.device.receive, lambda message: sys.exit(1), TIMEOUT)
        self.device.receive(self.record, TIMEOUT)
        self.assertEqual(len(self.gateway.lines("/a/failed")), 2)

    def test_crash_is_reported_once_by_the_next_process(self):
        folder = tempfile.TemporaryDirectory()
        self.addCleanup(folder.cleanup)
        path = Path(folder.name) / "till.db"
        self.gateway.add("a")
        script = (
            "import os, sqlite3, sys, mqe_device\n"
            "device = mqe_device.Device(sys.argv[1], 'TILL:1', sqlite3.connect(sys.argv[2]))\n"
            "device.run(lambda message: os._exit(3))"
        )
        crash = subprocess.run([sys.executable, "-c", script, self.gateway.url, path], check=False)
        self.assertEqual(crash.returncode, 3)

        self.db = sqlite3.connect(path)
        self.addCleanup(self.db.close)
        self.gateway.overrides["/failed"] = [LOSE_RESPONSE]
        for uid in "bc":
            self.gateway.add(uid)
            self.open()
            self.assertTrue(self.device.receive(lambda message: None, TIMEOUT))
        [(line, headers)] = [request for request in self.gateway.requests if "/failed" in request[0]]
        self.assertIn("/a/failed", line)
        self.assertIn("mq-reported-failures", headers["Prefer"])

    def test_put_that_a_proxy_never_passes_can_be_set_aside(self):
        self.send("long", "short", "other")
        self.gateway.overrides["/queues/"] = [LOSE_RESPONSE, *[page(413)] * 99]
        while not self.gateway.puts:
            self.assertFalse(self.device.flush(0))
        long, _, other = self.device.pending()
        self.assertRaises(InvalidInputError, self.device.set_aside, other)
        for put in (long, long):
            self.device.set_aside(put)
        self.gateway.overrides.clear()
        self.assertTrue(self.device.flush(TIMEOUT))
        self.assertEqual(self.gateway.bodies(), [b"long", b"short", b"other"])
        self.assertEqual([put.body for put in self.device.refused()], [b"long"])

    def test_refused_put_is_sent_again_once_with_a_new_token(self):
        self.gateway.overrides["/queues/"] = [response(403, reason=2035)]
        self.send("first", "second")
        self.device.flush(TIMEOUT)
        (put,) = self.device.refused()
        self.device.set_token("new")
        self.device.resend(put, "OTHER")
        self.device.resend(put)
        self.assertTrue(self.device.flush(TIMEOUT))
        line, headers = self.gateway.requests[-1]
        self.assertEqual((self.gateway.bodies(), self.device.refused()), ([b"second", b"first"], []))
        self.assertEqual((line.rpartition("/")[2], headers["Authorization"]), ("OTHER", "Bearer new"))

    def test_stop_ends_a_flush(self):
        self.gateway.overrides["/queues/"] = [response(503, {"Retry-After": 600})]
        self.send("sale")
        perform = self.gateway.perform
        self.gateway.perform = lambda *request: (
            threading.Thread(target=self.device.stop).start(),
            perform(*request),
        )[1]
        self.assertFalse(self.device.flush())
