"""Tests that a long message resumes, is verified, can be overtaken, and leaves no file behind."""

import hashlib
import sqlite3
import tempfile
import threading
from pathlib import Path
from unittest import mock

from fake_gateway import LOSE_REQUEST, TIMEOUT, Cut, DeviceTest, Stall, response

from mqe_device import InvalidInputError, Reject, Release, StorageError
from mqe_device._exchange import Stream

BODY = bytes(range(250)) * 4
DIGEST = hashlib.sha256(BODY).hexdigest()


class DownloadTest(DeviceTest):
    def reset(self):
        folder = tempfile.TemporaryDirectory()
        self.addCleanup(folder.cleanup)
        self.folder = Path(folder.name)
        self.downloads = self.folder / "downloads"
        self.seen = []
        super().reset()
        self.gateway.add_download("a", BODY)

    def open(self, addresses=None, **options):
        super().open(addresses, **{"download_directory": self.downloads, **options})

    def keep(self, message):
        self.seen.append((message.uid, message.body))

    def files(self):
        return [file.stat().st_size for file in self.downloads.glob("*")]

    def begin(self, **options):
        """Receive the first 400 bytes."""
        self.open(**options)
        self.gateway.cuts = [400]
        self.assertFalse(self.device.receive(self.keep, 0))

    def expect(self, *messages):
        for _ in messages:
            self.assertTrue(self.device.receive(self.keep, TIMEOUT))
        self.assertEqual((self.seen, self.gateway.messages, self.files()), (list(messages), [], []))

    def test_cut_resumes_through_the_body_route_without_delay(self):
        self.gateway.cuts = [100] * 5
        with mock.patch("mqe_device._device._postpone") as postpone:
            self.expect(("a", BODY))
        postpone.assert_not_called()
        self.assertEqual((self.gateway.served, len(self.gateway.lines("/next"))), (len(BODY) + 5, 1))

    def test_response_cut_anywhere_is_completed(self):
        whole = response(200, self.gateway.messages[0], BODY)
        for length in range(1, len(whole) - len(BODY) + 3):
            self.gateway.overrides["/next"] = [Cut(whole[:length])]
            self.open()
            self.assertFalse(self.device.receive(self.keep, 0))
            self.device.close()
        self.expect(("a", BODY))

    def test_restart_resumes_beside_the_database(self):
        self.db = sqlite3.connect(self.folder / "till.db")
        self.addCleanup(self.db.close)
        self.downloads = self.folder / "till.db-downloads"
        self.begin(download_directory=None)
        self.assertEqual(self.files(), [400])
        self.open(download_directory=None)
        self.expect(("a", BODY))
        self.assertEqual((self.gateway.served, self.gateway.lines("/body")), (len(BODY) + 1, []))

    def test_database_in_memory_gets_a_private_directory(self):
        self.open(download_directory=None, body_files=True)
        self.device.receive(lambda message: self.seen.append(message.path.parent.stat().st_mode), TIMEOUT)
        self.assertEqual(self.seen, [0o40700])

    def test_takeover_resumes_at_the_other_address(self):
        other = self.start_gateway()
        other.add_download("a", BODY)
        self.begin(addresses=[self.gateway.url, other.url])
        self.gateway.overrides[""] = [response(503)] * 100
        other.counter = self.gateway.counter
        self.gateway = other
        self.expect(("a", BODY))
        self.assertEqual(other.served, 601)

    def test_cancelled_download_is_discarded(self):
        self.begin()
        self.gateway.cancelled.add("a")
        self.gateway.messages.clear()
        self.gateway.add("b")
        self.expect(("b", b"order"))

    def test_moved_message_resumes_under_its_new_uid(self):
        self.begin()
        self.gateway.messages.clear()
        self.gateway.add_download("b", BODY)
        self.expect(("b", BODY))
        self.assertEqual(self.gateway.served, len(BODY) + 1)

    def test_other_message_after_a_restart_keeps_the_partial_file(self):
        self.begin()
        self.gateway.add_download("b", b"another")
        self.gateway.messages.reverse()
        self.open()
        self.expect(("b", b"another"), ("a", BODY))
        self.assertEqual(self.gateway.served, len(BODY) + 1 + len(b"another"))

    def test_whole_body_in_response_to_a_range_replaces_the_file(self):
        for body in (BODY, b"converted"):
            self.reset()
            self.begin()
            self.gateway.add_download("a", body)
            self.gateway.overrides["/body"] = [response(200, self.gateway.messages[1], body)]
            self.expect(("a", body))

    def test_damaged_file_is_fetched_again(self):
        for damage in (bytes(400), BODY * 2):
            self.reset()
            self.begin()
            (self.downloads / f"{DIGEST}.part").write_bytes(damage)
            self.open()
            self.expect(("a", BODY))

    def test_corrupt_message_is_rejected(self):
        self.gateway.downloads["a"] = bytes(1_000)
        self.gateway.add("b")
        self.expect(("b", b"order"))
        self.assertEqual((self.gateway.served, len(self.gateway.lines("/a/reject?reason=2195"))), (3_000, 1))

    def test_invalid_digest_is_no_file_name(self):
        self.gateway.messages[0]["Mq-Sha256"] = "../" + DIGEST[3:]
        self.assertFalse(self.device.receive(self.keep, 0))
        self.assertEqual(list(self.folder.iterdir()), [])

    def test_stored_and_expired_messages_are_not_read(self):
        self.expect(("a", BODY))
        self.gateway.add_download("a", BODY)
        self.gateway.add_download("b", BODY, {"Mq-Expiry": "0"})
        with mock.patch.object(Stream, "read", side_effect=AssertionError):
            self.assertFalse(self.device.receive(self.keep, 0))
        self.assertEqual((len(self.gateway.lines("DELETE")), len(self.gateway.lines("/b/release"))), (2, 1))

    def test_stale_files_are_bounded_and_removed_when_nothing_waits(self):
        self.downloads.mkdir()
        for name in [*(f"{number:064}.part" for number in range(9)), "foreign.part"]:
            (self.downloads / name).write_bytes(b"x")
        self.begin()
        self.assertEqual(sorted(self.files()), [1, 1, 1, 1, 400])
        self.gateway.messages.clear()
        self.open()
        self.device.receive(self.keep, 0)
        self.assertEqual([file.name for file in self.downloads.iterdir()], ["foreign.part"])

    def test_full_disk_is_an_error_and_loses_nothing(self):
        for patch in (
            mock.patch("shutil.disk_usage", return_value=mock.Mock(free=0)),
            mock.patch("os.fsync", side_effect=OSError("No space left on device")),
        ):
            self.reset()
            self.begin()
            with patch:
                self.assertRaises(StorageError, self.device.receive, self.keep, TIMEOUT)
            self.expect(("a", BODY))
            self.assertEqual(len(self.gateway.lines("/next")), 1)

    def test_only_overtaking_handles_urgent_messages_first(self):
        for overtaking, order in [(True, "cbae"), (False, "abce")]:
            self.reset()
            self.begin(overtaking=overtaking)
            self.gateway.add_download("b", BODY[::-1], {"Mq-Priority": 5})
            self.gateway.add("c", {"Mq-Priority": 9})
            self.gateway.add("e")
            self.gateway.cuts = [100]
            bodies = {"a": BODY, "b": BODY[::-1], "c": b"order", "e": b"order"}
            self.expect(*((uid, bodies[uid]) for uid in order))
            self.assertEqual(self.gateway.served, 2 * len(BODY) + 2)
            self.assertEqual(bool(self.gateway.lines("overtake")), overtaking)

    def test_overtaking_confirms_the_last_uid_at_startup(self):
        self.gateway.overrides["DELETE"] = [LOSE_REQUEST]
        self.device.receive(self.keep, TIMEOUT)
        self.open(overtaking=True)
        self.assertFalse(self.device.receive(self.keep, 0))
        self.assertEqual((self.gateway.messages, self.gateway.served), ([], len(BODY)))

    def test_puts_and_urgent_messages_pass_an_open_response(self):
        self.open(overtaking=True)
        with mock.patch("mqe_device._download.TURN_SECONDS", 0):
            self.assertFalse(self.device.receive(self.keep, 0))
            self.send("sale")
            self.gateway.add("b", {"Mq-Priority": 9})
            self.assertTrue(self.device.receive(self.record, TIMEOUT))
            self.assertEqual((self.ledger(), self.gateway.bodies()), (["b"], [b"sale"]))
            self.expect(("a", BODY))
        self.assertEqual(self.gateway.served, len(BODY))

    def test_stop_ends_a_silent_download(self):
        self.gateway.overrides["/next"] = [Stall(response(200, self.gateway.messages[0], BODY)[:-600])]
        read = Stream.read

        def read_and_stop(stream):
            data = read(stream)
            threading.Thread(target=self.device.stop).start()
            return data

        patience = mock.patch("mqe_device._link.RESPONSE_SECONDS", 3_600)
        with patience, mock.patch.object(Stream, "read", read_and_stop):
            self.device.run(self.keep)
        self.assertEqual((self.seen, self.files()), ([], [400]))

    def test_handler_that_moved_the_file_and_failed_gets_it_again(self):
        def move(message):
            message.path.replace(self.folder / message.uid)
            if failures.pop():
                raise KeyError

        failures = [False, False, True]
        self.open(body_files=True)
        self.gateway.add("b")
        self.assertRaises(KeyError, self.device.receive, move, TIMEOUT)
        for uid, body in [("a", BODY), ("b", b"order")]:
            self.assertTrue(self.device.receive(move, TIMEOUT))
            self.assertEqual((self.folder / uid).read_bytes(), body)
        self.expect()

    def test_file_is_kept_after_a_release_but_not_a_rejection(self):
        for decision, files in [(Release(), [len(BODY)]), (Reject(), [])]:

            def decline(message, decision=decision):
                self.keep(message)
                raise decision

            self.open(body_files=True)
            self.gateway.add_download("a", BODY)
            self.device.receive(decline, TIMEOUT)
            self.assertEqual((self.seen.pop(), self.files()), (("a", BODY), files))
        self.assertEqual(self.gateway.served, len(BODY) + 1)

    def test_body_outlives_the_handler_by_default(self):
        self.device.receive(self.seen.append, TIMEOUT)
        self.assertEqual(self.seen[0].body, BODY)
        self.assertRaises(InvalidInputError, getattr, self.seen[0], "path")

    def test_older_gateway_takes_over_a_download(self):
        self.begin(overtaking=True)
        self.gateway.messages.clear()
        self.gateway.downloads.clear()
        self.gateway.add("a")
        self.gateway.overrides["overtake"] = [response(200, self.gateway.messages[0], b"order")]
        self.expect(("a", b"order"))
        self.assertEqual(self.gateway.lines("/body"), [])
