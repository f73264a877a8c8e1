"""Tests that ordinary programs cannot lose, repeat or half-commit a message."""

import asyncio
import functools
import runpy
import shutil
import sqlite3
import subprocess
import sys
import tempfile
import threading
import unittest
from concurrent.futures import Future
from contextlib import closing, suppress
from pathlib import Path
from unittest import mock

from fake_gateway import TIMEOUT, DeviceTest

from mqe_device import Device, InUseError, Reject, Release, TransactionError, Wait

EXAMPLE = Path(__file__).resolve().parents[1] / "examples/asyncio_till.py"


class FileTest(DeviceTest):
    def database(self):
        directory = Path(tempfile.mkdtemp())
        self.addCleanup(shutil.rmtree, directory)
        self.path = directory / "till.db"
        return self.connect()

    def connect(self, **options):
        db = sqlite3.connect(self.path, timeout=0, **options)
        self.addCleanup(db.close)
        return db


class MisuseTest(FileTest):
    def assert_refused(self, handler, advice):
        self.gateway.add("a")
        for _ in range(3):
            with self.assertRaisesRegex(TransactionError, advice):
                self.device.receive(handler, TIMEOUT)
            self.assertEqual((self.ledger(), self.device.pending()), ([], []))
        self.assertTrue(self.device.receive(self.answer, TIMEOUT))
        self.assertEqual((self.ledger(), self.gateway.bodies()), (["a"], [b"a"]))
        self.assertEqual(len(self.gateway.lines("/next")), 1)

    def test_deferred_handler_is_refused(self):
        async def coroutine(message):
            self.answer(message)

        def generator(message):
            yield self.answer(message)

        async def asynchronous_generator(message):
            yield self.answer(message)

        for handler in (
            coroutine,
            functools.partial(coroutine),
            lambda message: coroutine(message),
            generator,
            lambda message: generator(message),
            lambda message: asynchronous_generator(message),
            lambda message: Future(),
        ):
            with self.subTest(handler):
                self.reset()
                self.assert_refused(handler, "plain `def`")

    def test_handler_cannot_end_its_transaction(self):
        def with_connection():
            with self.db:
                self.db.execute("INSERT INTO ledger VALUES ('b')")

        for end in (
            with_connection,
            lambda: self.db.commit(),
            lambda: self.db.rollback(),
            lambda: self.db.execute("BEGIN"),
            lambda: self.db.execute("COMMIT"),
            lambda: self.db.executescript("INSERT INTO ledger VALUES ('b')"),
            lambda: self.db.execute("INSERT OR ROLLBACK INTO mqe_handled VALUES (NULL, NULL)"),
        ):
            for isolation_level in ("", None):

                def swallow(message, end=end):
                    self.answer(message)
                    with suppress(sqlite3.Error):
                        end()
                    self.answer(message)

                with self.subTest(end=end, isolation_level=isolation_level):
                    self.reset()
                    self.db.isolation_level = isolation_level
                    self.assert_refused(swallow, "SAVEPOINT")

    def test_savepoints_and_the_applications_authorizer_still_work(self):
        def deny_updates(action, table, *rest):
            return sqlite3.SQLITE_DENY if (action, table) == (sqlite3.SQLITE_UPDATE, "ledger") else 0

        def handle(message):
            self.record(message)
            self.db.execute("SAVEPOINT part")
            self.record(message)
            self.db.execute("ROLLBACK TO part")
            self.assertRaises(sqlite3.DatabaseError, self.db.execute, "UPDATE ledger SET uid = 1")

        self.open(authorizer=deny_updates)
        self.gateway.add("a")
        self.device.receive(handle, TIMEOUT)
        self.assertEqual(self.ledger(), ["a"])
        self.assertRaises(sqlite3.DatabaseError, self.db.execute, "UPDATE ledger SET uid = 1")

    @unittest.skipIf(sys.version_info < (3, 12), "the argument is new in Python 3.12")
    def test_autocommit_modes(self):
        with self.assertRaisesRegex(TransactionError, "omit that argument"):
            Device(self.gateway.url, "TILL:1", self.connect(autocommit=False))
        self.db = self.connect(autocommit=True)
        self.open()
        self.assert_refused(lambda message: (self.answer(message), self.db.execute("COMMIT")), "SAVEPOINT")

    def test_rollback_journal_is_synced(self):
        self.assertEqual(self.db.execute("PRAGMA synchronous").fetchone(), (3,))

    def test_asyncio_example(self):
        async def serve_one():
            task = asyncio.ensure_future(runpy.run_path(str(EXAMPLE))["serve"](self.gateway.url, "A", path))
            while not self.gateway.bodies() and not task.done():
                await asyncio.sleep(0.01)
            task.cancel()
            with suppress(asyncio.CancelledError):
                await task

        path = str(self.path.with_name("asyncio.db"))
        self.gateway.add("a")
        asyncio.run(asyncio.wait_for(serve_one(), TIMEOUT))
        with closing(sqlite3.connect(path)) as db:
            self.assertEqual(db.execute("SELECT * FROM ledger").fetchall(), [("order", 5)])
        self.assertEqual(self.gateway.bodies(), [b"5"])


class RetryTest(FileTest):
    def assert_held_until(self, handler, remedy):
        """The first message is fetched once however often it fails, and the second stays behind it."""
        calls = []

        def count(message):
            calls.append(message.uid)
            if len(calls) == 5:
                remedy()
            handler(message)

        self.gateway.add("a")
        self.gateway.add("b")
        self.assertTrue(self.device.receive(count, TIMEOUT) and self.device.receive(count, TIMEOUT))
        self.assertEqual((calls, self.ledger()), (["a"] * 5 + ["b"], ["a", "b"]))
        self.assertEqual((len(self.gateway.lines("/next")), self.gateway.lines("/failed")), (2, []))

    def test_full_database(self):
        def store(message):
            self.record(message)
            try:
                self.db.execute("INSERT INTO files VALUES (zeroblob(100000))")
            except sqlite3.Error as error:
                raise RuntimeError("the application's own error") from error

        self.db.execute("CREATE TABLE files (data)")
        self.db.execute("PRAGMA max_page_count = 20")
        self.assert_held_until(store, lambda: self.db.execute("PRAGMA max_page_count = 1000"))

    def test_full_database_behind_another_exception(self):
        group = Exception()
        group.exceptions = (KeyError(), sqlite3.OperationalError("database or disk is full"))
        errors = []
        for decision in (Reject(), Release(), RuntimeError()):

            def store(message, decision=decision):
                if errors:
                    raise decision from errors[0]
                self.record(message)

            errors.append(group)
            self.reset()
            self.assert_held_until(store, errors.clear)

    def test_held_message_that_an_operator_removes_is_not_handled(self):
        def store(message):
            if len(self.gateway.messages) == 2:
                del self.gateway.messages[0]
                raise Wait
            self.record(message)

        for is_older in (False, True):
            self.reset()
            self.gateway.is_older = is_older
            self.gateway.add("a")
            self.gateway.add("b")
            with mock.patch("mqe_device._link.Backoff.wait"):
                self.device.receive(store, TIMEOUT)
            self.assertEqual(self.ledger(), ["b"])

    def test_reader_that_blocks_the_commit(self):
        def store(message):
            if not self.ledger() and not started:
                started.append(reader.execute("BEGIN").execute("SELECT * FROM ledger").fetchall())
            self.record(message)

        started = []
        reader = self.connect()
        self.assert_held_until(store, reader.rollback)

    def test_handler_with_a_second_connection_is_refused(self):
        def store(message):
            self.record(message)
            with second:
                second.execute("INSERT INTO ledger VALUES ('second')")

        second = self.connect()
        self.gateway.add("a")
        with self.assertRaisesRegex(TransactionError, "write through the device's connection"):
            self.device.receive(store, TIMEOUT)
        self.assertTrue(self.device.receive(self.record, TIMEOUT))
        self.assertEqual((self.ledger(), self.gateway.lines("/failed")), (["a"], []))

    def test_handler_may_wait_for_another_database(self):
        def store(message):
            if attempts:
                raise Wait from attempts.pop()
            self.record(message)

        attempts = [sqlite3.OperationalError("database is locked")] * 20
        self.gateway.add("a")
        with mock.patch("mqe_device._link.Backoff.wait"):
            self.assertTrue(self.device.receive(store, TIMEOUT))
        self.assertEqual(self.ledger(), ["a"])

    def test_handler_waits(self):
        def store(message):
            self.record(message)
            if not ready:
                raise Wait(60)

        ready = []
        with mock.patch("mqe_device._link.Backoff.wait") as wait:
            self.assert_held_until(store, lambda: ready.append(True))
        wait.assert_called_with(60)

    def test_locked_database_is_an_outage(self):
        self.send("sale")
        self.gateway.add("a")
        writer = self.connect()
        writer.execute("BEGIN EXCLUSIVE")
        self.assertFalse(self.device.flush(0) or self.device.receive(self.record, 0))
        writer.rollback()
        self.assertTrue(self.device.receive(self.record, TIMEOUT) and self.device.flush(TIMEOUT))
        self.assertEqual((self.ledger(), self.gateway.bodies()), (["a"], [b"sale"]))


class LockTest(FileTest):
    def flush_in_another_process(self):
        code = "import sqlite3, sys, mqe_device\n"
        code += "mqe_device.Device(*sys.argv[1:3], sqlite3.connect(sys.argv[3])).flush()"
        command = [sys.executable, "-c", code, self.gateway.url, "TILL:1", str(self.path)]
        return subprocess.run(command, capture_output=True, text=True, timeout=TIMEOUT, check=False).stderr

    def test_second_process_is_refused_until_close(self):
        self.device.flush(TIMEOUT)
        self.send("sale")
        self.assertIn("InUseError", self.flush_in_another_process())
        self.device.close()
        self.assertEqual((self.flush_in_another_process(), self.gateway.bodies()), ("", [b"sale"]))

    def test_second_thread_is_refused_only_during_a_call(self):
        def flush_in_thread(message):
            thread = threading.Thread(
                target=lambda: errors.append(self.assertRaises(InUseError, other.flush))
            )
            thread.start()
            thread.join()

        errors = []
        other = Device(self.gateway.url, "TILL:1", self.connect(check_same_thread=False))
        self.addCleanup(other.close)
        self.gateway.add("a")
        self.device.receive(flush_in_thread, TIMEOUT)
        self.assertEqual(len(errors), 1)
        for device in (other, self.device, other):
            self.send("sale")
            self.assertTrue(device.flush(TIMEOUT))
        self.assertEqual(self.gateway.bodies(), [b"sale"] * 3)
