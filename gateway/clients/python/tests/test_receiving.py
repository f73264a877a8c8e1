"""Tests that a message and its handler's work commit together, once."""

import sqlite3

from fake_gateway import LOSE_REQUEST, TIMEOUT, Cut, DeviceTest, response

from mqe_device import Reject, Release


class ReceivingTest(DeviceTest):
    def test_exception_rolls_back_and_leaves_message(self):
        def fail(message):
            self.answer(message)
            raise KeyError

        self.gateway.add("a")
        self.assertRaises(KeyError, self.device.receive, fail, TIMEOUT)
        self.assertEqual((self.ledger(), self.device.pending(), self.gateway.lines("DELETE")), ([], [], []))
        self.assertTrue(self.device.receive(self.answer, TIMEOUT))
        self.assertEqual((self.ledger(), self.gateway.bodies(), self.gateway.messages), (["a"], [b"a"], []))

    def test_overtaken_repeat_is_only_confirmed(self):
        self.gateway.add("a")
        self.gateway.overrides["DELETE"] = [LOSE_REQUEST]
        self.device.receive(self.record, TIMEOUT)
        self.gateway.messages[0]["Mq-Expiry"] = "0"
        self.gateway.add("b")
        self.gateway.messages.reverse()
        self.open()
        self.assertTrue(self.device.receive(self.record, TIMEOUT))
        self.assertFalse(self.device.receive(self.record, 0))
        self.assertEqual((self.ledger(), self.gateway.messages), (["a", "b"], []))
        self.assertEqual(self.gateway.lines("release"), [])

    def test_new_expired_message_is_released(self):
        self.gateway.add("a", {"Mq-Expiry": "0"})
        self.assertFalse(self.device.receive(self.record, 0))
        (headers,) = [headers for line, headers in self.gateway.requests if line.endswith("/a/release")]
        self.assertEqual((self.ledger(), headers["If-Match"]), ([], '"7"'))

    def test_unconverted_text_has_its_ccsid(self):
        found = []
        for uid, headers in [("a", {}), ("b", {"Mq-Ccsid": "943"})]:
            self.gateway.add(uid, headers)
            self.device.receive(lambda message: found.append(message.ccsid), TIMEOUT)
        self.assertEqual(found, [None, 943])

    def test_part_has_its_group_and_segment_fields(self):
        found = []
        group = {"Mq-Group-Id": "01", "Mq-Group-Sequence": "2", "Mq-Group-Last": "true"}
        self.gateway.add("a", {**group, "Mq-Segment-Offset": "0", "Mq-Segment-Last": "false"})
        self.device.receive(found.append, TIMEOUT)
        (part,) = found
        self.assertEqual((part.group_id, part.group_sequence, part.is_last_in_group), ("01", 2, True))
        self.assertEqual((part.segment_offset, part.is_last_segment), (0, False))

    def test_declining_rolls_back(self):
        for decision, path in [(Reject(7), "/a/reject?reason=7"), (Release(9), "/a/release?delay=9")]:

            def decline(message, decision=decision):
                self.answer(message)
                raise decision

            self.gateway.add("a")
            self.device.receive(decline, TIMEOUT)
            self.assertEqual(self.gateway.requests[-1][0], "POST /v1/devices/TILL%3A1/messages" + path)
            self.assertEqual((self.ledger(), self.gateway.bodies()), ([], []))

    def test_response_cut_anywhere_is_not_handled(self):
        self.gateway.add("a", {"Mq-Properties": "shop=S%C3%BCd+1&empty="})
        whole = response(200, self.gateway.messages[0], b"a longer order")
        seen = []
        for length in range(1, len(whole) + 1):
            self.open()
            self.gateway.overrides["GET"] = [Cut(whole[:length])]
            self.assertEqual(self.device.receive(seen.append, 0), length == len(whole), whole[:length])
            self.device.close()
        self.assertEqual(
            (seen[0].text, seen[0].properties), ("a longer order", {"shop": "Süd 1", "empty": ""})
        )

    def test_connection_settings_do_not_matter(self):
        self.db.isolation_level = None
        self.db.row_factory = lambda cursor, row: dict(sqlite3.Row(cursor, row))
        self.gateway.add("a")
        self.device.receive(self.answer, TIMEOUT)
        self.assertEqual(self.gateway.bodies(), [b"a"])
