"""Tests that an older copy of the database is detected, and that nothing else is mistaken for one."""

import time
from unittest import mock

from fake_gateway import LOSE_REQUEST, LOSE_RESPONSE, TIMEOUT, DeviceTest, response

from mqe_device import RestoredDatabaseError


class RestoringTest(DeviceTest):
    def receive(self, uid):
        self.gateway.add(uid)
        self.assertTrue(self.device.receive(self.record, TIMEOUT))

    def back_up(self):
        self.copy = self.database()
        self.db.backup(self.copy)

    def restore_and_expect_error(self):
        self.db = self.copy
        for _ in range(2):
            self.open()
            self.assertRaises(RestoredDatabaseError, self.device.receive, self.record, TIMEOUT)

    def test_silent_copy_that_lacks_one_message_is_detected(self):
        self.receive("a")
        self.back_up()
        self.receive("b")
        # A standby node must not widen the range of expected numbers.
        self.gateway.overrides["HEAD"] = [response(503)] * 3
        self.restore_and_expect_error()

    def test_silent_copy_that_lacks_one_put_is_detected(self):
        self.receive("a")
        self.back_up()
        self.send("sale")
        self.device.flush(TIMEOUT)
        self.restore_and_expect_error()

    def test_reused_put_number_is_detected(self):
        for overrides in [
            [response(409)],
            [response(201, {"Mq-Repeat": "verified"})],
            [LOSE_REQUEST, response(201, {"Mq-Repeat": "unverified"})],
        ]:
            self.reset()
            self.receive("a")
            self.send("sale")
            self.gateway.overrides["/queues/"] = overrides
            self.assertRaises(RestoredDatabaseError, self.device.flush, TIMEOUT)
            self.assertEqual(len(self.device.pending()), 1)

    def test_lost_and_late_requests_are_no_restore(self):
        self.receive("a")
        self.gateway.overrides["/incarnations"] = [LOSE_RESPONSE, LOSE_REQUEST, LOSE_RESPONSE]
        for _ in range(3):
            self.open()
            self.device.receive(self.record, 0)
        self.receive("b")
        # The request that seemed lost arrives after later ones.
        self.gateway.counter += 1
        self.receive("c")
        self.assertEqual((self.ledger(), self.gateway.messages), (["a", "b", "c"], []))
        self.gateway.counter += 1
        self.back_up()
        self.restore_and_expect_error()

    def test_allowance_for_lost_request_expires(self):
        self.gateway.overrides["/incarnations"] = [LOSE_REQUEST]
        self.receive("a")
        with mock.patch("time.time", return_value=time.time() + 3_600):
            self.receive("b")
        self.back_up()
        self.receive("c")
        self.restore_and_expect_error()

    def test_gateway_that_forgot_the_incarnation_is_no_restore(self):
        self.gateway.counter = 10
        self.receive("a")
        self.send("sale")
        self.device.flush(TIMEOUT)
        self.send("next sale")
        self.gateway.overrides["/queues/"] = [LOSE_REQUEST, response(409)]
        self.device.flush(0)
        self.gateway.counter = 1
        self.assertTrue(self.device.flush(TIMEOUT))
        self.assertEqual(self.gateway.puts[("2", "1")], b"next sale")

    def test_accepting_resends_or_sets_aside(self):
        for resend, sent, refused in [
            (True, [b"old", b"old", b"new"], []),
            (False, [b"old", b"new"], [b"old"]),
        ]:
            self.reset()
            self.receive("a")
            self.send("old")
            self.back_up()
            self.device.flush(TIMEOUT)
            self.restore_and_expect_error()
            self.device.accept_restore(resend=resend)
            self.send("new")
            self.device.accept_restore(resend=False)
            self.assertTrue(self.device.flush(TIMEOUT))
            self.assertEqual(self.gateway.bodies(), sent)
            self.assertEqual([put.body for put in self.device.refused()], refused)
