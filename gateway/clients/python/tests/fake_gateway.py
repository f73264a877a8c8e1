"""A small model of the gateway's HTTP listener, whose responses a test can replace or lose."""

import hashlib
import json
import sqlite3
import sys
import threading
import unittest
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from unittest import mock

from mqe_device import Device

# Overrides: perform the request without responding, or close the connection without performing it.
LOSE_RESPONSE = "lose the response"
LOSE_REQUEST = "lose the request"
TIMEOUT = 30


class Cut(bytes):
    """An override after which the connection closes."""


class Stall(bytes):
    """An override after which the connection is silent until the device closes it."""


def response(status, headers=(), body=b"", **fields):
    """Returns a response of the gateway. Without a body of its own, an error has JSON."""
    if status >= 400 and not body:
        fields = {"error": "no", **fields}
    if fields:
        body = json.dumps(fields).encode()
        headers = {"Content-Type": "application/json", **dict(headers)}
    return page(status, {"Mq-Gateway": 1, **dict(headers)}, body)


def page(status, headers=(("Content-Type", "text/html"),), body=b"<html>Not now</html>"):
    """Returns a response of a proxy."""
    lines = [f"HTTP/1.1 {status} -", *(f"{name}: {value}" for name, value in dict(headers).items())]
    return "\r\n".join([*lines, f"Content-Length: {len(body)}", "", ""]).encode() + body


class FakeGateway(ThreadingHTTPServer):
    def __init__(self):
        super().__init__(("127.0.0.1", 0), Handler)
        self.url = f"http://127.0.0.1:{self.server_port}"
        self.counter = 1
        self.messages = []
        # The bodies of downloads by uid, and the uids that get 410.
        self.downloads = {}
        self.cancelled = set()
        # For the next downloads, the number of bytes after which the connection closes, or None.
        self.cuts = []
        self.served = 0
        self.is_older = False
        self.put_bytes_max = 2**30
        self.puts = {}
        self.requests = []
        # For a part of the request line, the overrides of the next requests. None leaves one unchanged.
        self.overrides = {}

    def handle_error(self, request, client_address):
        if not isinstance(sys.exc_info()[1], ConnectionError):
            super().handle_error(request, client_address)

    def add(self, uid, headers=()):
        standard = {"Mq-Uid": uid, "Mq-Queue": "ORDERS", "Mq-Reply-To": "BACK@QM1", "ETag": '"7"'}
        self.messages.append({**standard, **dict(headers)})

    def add_download(self, uid, body, headers=()):
        self.add(uid, {"Mq-Sha256": hashlib.sha256(body).hexdigest(), **dict(headers)})
        self.downloads[uid] = body

    def deliver(self, message, headers):
        body = self.downloads.get(message["Mq-Uid"])
        if body is None:
            return response(200, message, b"order")
        status = 200
        if headers["If-Range"] == f'"{message["Mq-Sha256"]}"':
            start = int(headers["Range"].removeprefix("bytes=").removesuffix("-"))
            if start >= len(body):
                return response(416)
            status = 206
            message = {**message, "Content-Range": f"bytes {start}-{len(body) - 1}/{len(body)}"}
            body = body[start:]
        whole = response(status, message, body)
        cut = self.cuts.pop(0) if self.cuts else None
        self.served += len(body[:cut])
        return whole if cut is None else Cut(whole[: len(whole) - len(body) + cut])

    def bodies(self):
        return list(self.puts.values())

    def lines(self, part):
        return [line for line, _ in self.requests if part in line]

    def perform(self, line, headers, body):
        if line.startswith("HEAD") and line.endswith("/body"):
            is_known = any(f"/{message['Mq-Uid']}/" in line for message in self.messages)
            return response(200, {"Mq-Uid": "a"}) if is_known else response(404).partition(b"{")[0]
        if line.startswith("HEAD"):
            return response(200, {"Content-Type": "application/json"})
        if "/incarnations" in line:
            self.counter += 1
            return response(201, incarnation=self.counter)
        by_uid = {message["Mq-Uid"]: message for message in self.messages}
        if "/messages/next" in line:
            overtaken = by_uid.get(line.partition("overtake=")[2])
            lowest = -1 if overtaken is None else overtaken.get("Mq-Priority", 0)
            eligible = [message for message in self.messages if message.get("Mq-Priority", 0) > lowest]
            return self.deliver(eligible[0], headers) if eligible else response(204)
        if line.endswith(("/failed", "/stopped")):
            return response(404 if self.is_older else 204)
        if line.endswith("/body"):
            uid = line.split("/")[-2]
            if uid in self.cancelled:
                return response(410, error="gone", cause="cancelled")
            return self.deliver(by_uid[uid], headers) if uid in by_uid else response(404, error="unknown")
        if "/queues/" in line:
            numbers = (headers["Mq-Incarnation"], headers["Mq-Sequence"])
            is_repeat = numbers in self.puts
            if self.puts.setdefault(numbers, body) != body:
                return response(409, error="reused")
            return response(201, {"Mq-Repeat": "verified"} if is_repeat else {})
        self.messages = [message for message in self.messages if f"/{message['Mq-Uid']}" not in line]
        return response(204)


class Handler(BaseHTTPRequestHandler):
    def respond(self):
        line = f"{self.command} {self.path}"
        self.server.requests.append((line, self.headers))
        length = int(self.headers.get("Content-Length", 0))
        if length > self.server.put_bytes_max:
            self.wfile.write(response(413, error="too long"))
            return
        if "Expect" in self.headers:
            self.wfile.write(b"HTTP/1.1 100 Continue\r\n\r\n")
        body = self.rfile.read(length)
        waiting = [rest for part, rest in self.server.overrides.items() if part in line and rest]
        override = waiting[0].pop(0) if waiting else None
        if override in (None, LOSE_RESPONSE):
            data = self.server.perform(line, self.headers, body)
        if override in (LOSE_REQUEST, LOSE_RESPONSE):
            return
        sent = override or data
        self.wfile.write(sent.replace(b"Mq-Gateway: 1\r\n", b"") if self.server.is_older else sent)
        self.close_connection = isinstance(sent, Cut) or self.path.startswith("http:")
        if isinstance(override, Stall):
            self.rfile.read()

    do_HEAD = do_GET = do_POST = do_DELETE = respond


class DeviceTest(unittest.TestCase):
    """Provides a gateway, a database with a ledger, and a device."""

    gateway_class = FakeGateway

    def setUp(self):
        for patch in (
            mock.patch("mqe_device._device.BACKOFF_FIRST_SECONDS", 0.001),
            mock.patch("mqe_device._device._log"),
            mock.patch("mqe_device._inbox._log"),
            mock.patch("mqe_device._outbox._log"),
            mock.patch("mqe_device._checkpoints._log"),
        ):
            patch.start()
            self.addCleanup(patch.stop)
        self.reset()

    def reset(self):
        self.gateway = self.start_gateway()
        self.db = self.database()
        self.db.execute("CREATE TABLE ledger (uid TEXT)")
        self.open()

    def start_gateway(self):
        gateway = self.gateway_class()
        threading.Thread(target=gateway.serve_forever, args=(0.005,), daemon=True).start()
        self.addCleanup(gateway.server_close)
        self.addCleanup(gateway.shutdown)
        return gateway

    def database(self):
        db = sqlite3.connect(":memory:")
        self.addCleanup(db.close)
        return db

    def open(self, addresses=None, **options):
        """Replace the device, as a restart does."""
        self.device = Device(addresses or self.gateway.url, "TILL:1", self.db, token="secret", **options)
        self.addCleanup(self.device.close)

    def record(self, message):
        self.db.execute("INSERT INTO ledger VALUES (?)", (message.uid,))

    def answer(self, message):
        self.record(message)
        self.device.reply(message, message.uid)

    def ledger(self):
        return [uid for (uid,) in self.db.execute("SELECT uid FROM ledger")]

    def send(self, *bodies):
        with self.db:
            for body in bodies:
                self.device.send("SALES", body)
