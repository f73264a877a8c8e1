"""Tests that the files of a released version open whole. The fixture's README describes them."""

import shutil
import sqlite3
import tempfile
from pathlib import Path

from fake_gateway import TIMEOUT, DeviceTest

FIXTURE = Path(__file__).resolve().parents[4] / "tests/fixtures/release-04cff139/python"
HANDLED_UID = "8a6b1835c0e396e63cd67ad06b9468f2-1-5"
HANDLED_MESSAGE_ID = "2b884478caa8c5f921dd38141b0d1cad2a821af3ef850c69"
UPDATE = b"update " * 40_000


class UpgradingTest(DeviceTest):
    def setUp(self):
        super().setUp()
        directory = Path(tempfile.mkdtemp())
        self.addCleanup(shutil.rmtree, directory)
        shutil.copytree(FIXTURE, directory, dirs_exist_ok=True)

        self.db = sqlite3.connect(directory / "till.db")
        self.addCleanup(self.db.close)
        self.open()

        self.gateway.counter = 3
        self.gateway.puts = {("2", "1"): b"sent", ("2", "3"): b"unacknowledged"}

    def test_pending_puts_arrive_once(self):
        self.assertTrue(self.device.flush(TIMEOUT))

        self.assertEqual(self.gateway.bodies(), [b"sent", b"unacknowledged", b"unsent"])
        properties = [
            headers["Mq-Properties"] for line, headers in self.gateway.requests if "/DEV.QUEUE.1" in line
        ]
        self.assertEqual(properties, [None, "shop=north"])
        self.assertEqual(len(self.gateway.lines(f"/results/{HANDLED_MESSAGE_ID}")), 1)
        self.assertEqual([put.body for put in self.device.refused()], [b"refused"])

    def test_handled_message_is_only_confirmed(self):
        self.gateway.add(HANDLED_UID)
        self.gateway.add("new")
        self.assertTrue(self.device.receive(self.record, TIMEOUT))

        self.assertEqual(self.ledger(), [HANDLED_UID, "new"])
        self.assertEqual(len(self.gateway.lines("DELETE")), 2)

    def test_download_resumes(self):
        self.gateway.add_download("update", UPDATE)
        received = []
        self.assertTrue(self.device.receive(received.append, TIMEOUT))

        self.assertEqual(received[0].body, UPDATE)
        self.assertLess(self.gateway.served, len(UPDATE))
