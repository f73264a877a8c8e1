"""A till in an asyncio program: asyncio_till.py ADDRESSES DEVICE_ID DATABASE.

A transaction must not span an `await`, in which other tasks could use its connection. The device and its
connection therefore have a thread of their own, whose handler waits for any coroutine that it needs.
"""

import asyncio
import os
import sqlite3
import sys
from contextlib import closing

from mqe_device import Device, Message


async def look_up_price(item: str) -> int:
    await asyncio.sleep(0)
    return len(item)


async def serve(addresses: str, device_id: str, path: str) -> None:
    """Receive and send until the task is cancelled."""
    loop = asyncio.get_running_loop()
    with closing(sqlite3.connect(path, check_same_thread=False)) as db:
        db.execute("CREATE TABLE IF NOT EXISTS ledger (item TEXT, price INTEGER)")
        device = Device(addresses, device_id, db, token=os.environ.get("MQE_TOKEN"))

        def handle(message: Message) -> None:
            price = asyncio.run_coroutine_threadsafe(look_up_price(message.text), loop).result()
            db.execute("INSERT INTO ledger VALUES (?, ?)", (message.text, price))
            if message.reply_to:
                device.reply(message, str(price))

        running = loop.run_in_executor(None, device.run, handle)
        try:
            await asyncio.shield(running)
        finally:
            # The thread must end before its connection is closed.
            device.stop()
            await asyncio.wait([running])
            device.close()


if __name__ == "__main__":
    asyncio.run(serve(*sys.argv[1:]))
