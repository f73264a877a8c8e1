"""A till that records each request once and replies: till.py ADDRESSES DEVICE_ID DATABASE."""

import os
import sqlite3
import sys

from mqe_device import Device, Message

addresses, device_id, path = sys.argv[1:]
db = sqlite3.connect(path)
db.execute("CREATE TABLE IF NOT EXISTS ledger (body TEXT, shop TEXT)")
device = Device(addresses, device_id, db, token=os.environ["MQE_TOKEN"], proxy=os.getenv("MQE_PROXY"))


def handle(message: Message) -> None:
    # The row, the reply and the result commit in one transaction.
    db.execute("INSERT INTO ledger VALUES (?, ?)", (message.text, message.properties.get("shop")))
    if message.reply_to:
        device.reply(message, "done " + message.text)
    if message.wants_result:
        device.report_applied(message)


device.run(handle)
