"""Tests of the outbox, of input validation, and of the choice among addresses."""

import ssl
from unittest import mock

from fake_gateway import LOSE_REQUEST, LOSE_RESPONSE, TIMEOUT, DeviceTest, response

from mqe_device import AccessDeniedError, Device, InvalidInputError, MovedError, TransactionError
from mqe_device._link import Backoff


class OutboxTest(DeviceTest):
    def test_put_belongs_to_transaction(self):
        self.device.send("SALES", "undone")
        self.assertRaises(TransactionError, self.device.flush, 0)
        self.db.rollback()
        self.assertEqual((self.device.pending(), self.gateway.requests), ([], []))

    def test_undecided_put_is_repeated_with_its_numbers(self):
        for override in [LOSE_REQUEST, LOSE_RESPONSE, *map(response, [307, 404, 408, 500, 503])]:
            for restarts in (False, True):
                self.reset()
                self.gateway.overrides["/queues/"] = [None, override]
                self.send("a", "b", "c")
                if restarts:
                    self.device.flush(0)
                    self.open()
                self.assertTrue(self.device.flush(TIMEOUT))
                self.assertEqual(self.gateway.puts, {("2", "1"): b"a", ("2", "2"): b"b", ("2", "3"): b"c"})

    def test_refused_put_is_kept_until_removed(self):
        for status in (400, 403, 413, 422):
            self.reset()
            self.gateway.overrides["/queues/"] = [response(status, error="no", reason=2035)]
            self.send("a", "b")
            self.assertTrue(self.device.flush(TIMEOUT))
            (put,) = self.device.refused()
            self.assertEqual((put.body, put.refusal), (b"a", f"HTTP {status}: no"))
            self.assertEqual(self.gateway.puts, {("2", "2"): b"b"})
            self.device.remove_refused(put)
            self.assertEqual(self.device.refused(), [])

    def test_long_put_is_sent_or_refused_before_its_body(self):
        body = bytes(range(256)) * 4_096
        self.gateway.put_bytes_max = len(body)
        self.send(body * 16, body, "short")
        self.assertTrue(self.device.flush(TIMEOUT))
        self.assertEqual([put.refusal for put in self.device.refused()], ["HTTP 413: too long"])
        self.assertTrue(self.gateway.bodies() == [body, b"short"])
        expectations = [headers["Expect"] for line, headers in self.gateway.requests if "/queues/" in line]
        self.assertEqual(expectations, ["100-continue", "100-continue", None])

    def test_refused_device_keeps_its_puts(self):
        for status in (401, 403):
            self.reset()
            self.gateway.overrides["/queues/"] = [response(status, error="no")]
            self.send("a")
            self.assertRaises(AccessDeniedError, self.device.flush, TIMEOUT)
            self.assertEqual((len(self.device.pending()), self.device.refused()), (1, []))

    def test_blocked_outbox_waits_for_retry_after_and_does_not_stop_receiving(self):
        self.gateway.overrides["/queues/"] = [response(503, {"Retry-After": 600})]
        for uid in "ab":
            self.gateway.add(uid)
            self.assertTrue(self.device.receive(self.answer, TIMEOUT))
        self.assertEqual((len(self.device.pending()), len(self.gateway.lines("/queues/"))), (2, 1))

    def test_result_is_refused_only_for_good(self):
        for method, statuses, is_refused in [
            ("report_applied", [409, 409, 503], False),
            ("report_applied", [404], True),
            ("report_failed", [409], False),
            ("report_failed", [409, 409], True),
        ]:
            self.reset()
            self.gateway.add("a", {"Mq-Properties": "mqe_result=true", "Mq-Message-Id": "01"})
            self.gateway.overrides["/results/01"] = list(map(response, statuses))
            self.device.receive(getattr(self.device, method), TIMEOUT)
            self.assertTrue(self.device.flush(TIMEOUT))
            self.assertEqual(len(self.device.refused()), is_refused, (method, statuses))


class InputTest(DeviceTest):
    def test_invalid_put_is_not_stored(self):
        for invalid in [
            *({"queue": queue} for queue in ["", "A B", "A?x", "A@", "A\n", "A" * 49, None]),
            *({"properties": it} for it in [{"a": 1}, {"": "a"}, {"a": "\ud800"}, {"a": "ü" * 2_000}]),
            *({"priority": priority} for priority in [-1, 10, True, "1"]),
            {"body": 5},
            {"expiry": 0},
            {"reply_to": "A\r\nB: c"},
            {"correlation_id": "xy"},
            {"content_type": "a\r\nB: c"},
        ]:
            with self.assertRaises(InvalidInputError, msg=ascii(invalid)):
                self.device.send(**{"queue": "SALES", "body": "a", **invalid})
        self.assertEqual(self.device.pending(), [])

    def test_names_and_properties_are_escaped(self):
        with self.db:
            self.device.send("A/B%C@QM", "a", properties={"a&b": "ü=\r\n"})
        self.device.flush(TIMEOUT)
        line, headers = self.gateway.requests[-1]
        self.assertEqual(line, "POST /v1/devices/TILL%3A1/queues/A%2FB%25C%40QM")
        self.assertEqual(headers["Mq-Properties"], "a%26b=%C3%BC%3D%0D%0A")

    def test_invalid_settings_are_refused_without_showing_secrets(self):
        hasty = self.database()
        hasty.execute("PRAGMA synchronous = NORMAL")
        urls = ["", [], "a:80", "ftp://a", "http://u:secret@a", "http://a:99999", "http://a..b", "http://a?b"]
        for invalid in [
            *({"addresses": url} for url in urls),
            {"addresses": "https://a,http://b"},
            {"tls": ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)},
            {"device_id": "a/b"},
            {"device_id": "ANOTHER"},
            {"token": "secret\n"},
            {"db": hasty},
        ]:
            with self.assertRaises(InvalidInputError, msg=invalid) as raised:
                Device(**{"addresses": self.gateway.url, "device_id": "TILL:1", "db": self.db, **invalid})
            self.assertNotIn("secret", str(raised.exception))


class AddressTest(DeviceTest):
    def test_standby_and_old_gateway_are_skipped(self):
        for part, status in [("HEAD", 503), ("POST", 503), ("POST", 421)]:
            self.reset()
            other = self.start_gateway()
            other.overrides[part] = [response(status)] * 100
            self.open([other.url, self.gateway.url])
            self.send("a")
            self.assertTrue(self.device.flush(TIMEOUT))
            self.assertEqual((other.bodies(), self.gateway.bodies()), ([], [b"a"]))

    def test_move_is_an_error_if_no_address_is_left(self):
        self.gateway.overrides["POST"] = [response(421)] * 100
        self.send("a")
        self.assertRaises(MovedError, self.device.flush, TIMEOUT)
        self.assertEqual(len(self.device.pending()), 1)

    def test_redirect_is_not_followed(self):
        other = self.start_gateway()
        self.gateway.overrides["GET"] = [response(307, {"Location": other.url})]
        self.gateway.add("a")
        self.assertTrue(self.device.receive(self.record, TIMEOUT))
        self.assertEqual(other.requests, [])

    def test_delay_doubles_with_jitter_up_to_its_limit(self):
        with mock.patch("mqe_device._link.time") as clock:
            clock.monotonic.return_value = 0
            backoff = Backoff(1, 4)
            delays = []
            for limit in (1, 2, 4, 4, 4):
                backoff.fail(10)
                delays.append(backoff.remaining() - 10)
                self.assertTrue(limit / 2 <= delays[-1] <= limit, delays)
        self.assertEqual(len(set(delays)), len(delays))
