#!/usr/bin/env python3
"""A device written from device-protocol.md (version 1): puts TEXT, then fetches into its inbox, each once and once only.
usage: [MQE_DEVICE_TOKEN=...] device.py HOST PORT DEVICE DATABASE [QUEUE TEXT]. After any failure: run it again, without TEXT."""
import os, socket, sqlite3, sys
from struct import pack, unpack, unpack_from

host, port, name, path, *put = sys.argv[1:]
db = sqlite3.connect(path, isolation_level=None)  # each statement is durable when it returns
db.executescript("""pragma synchronous = extra; create table if not exists me as select 0 incarnation, 0 session, x'' giver;
    create table if not exists inbox (uid primary key, queue, payload, noted);
    create table if not exists outbox (sequence integer primary key autoincrement, queue, payload)""")
if put: db.execute("insert into outbox values (null, ?, ?)", put)
link = socket.create_connection((host, port), timeout=60).makefile("rwb")

def sized(data, width=4): return len(data).to_bytes(width, "big") + data
def fields(**items):
    forms = {bool: lambda v: pack("B?", 0xC3, v), int: lambda v: pack(">Bq", 0xC7, v),
             bytes: lambda v: b"\xC0" + sized(v), str: lambda v: b"\xC1" + sized(v.encode())}
    given = sorted(item for item in items.items() if item[1] != b"")
    return pack(">H", len(given)) + b"".join(sized(key.encode(), 1) + forms[type(v)](v) for key, v in given)
def field(data, wanted, at=2):  # WELCOME and envelopes have no array at their top
    key, kind, at = data[at + 1:at + 1 + data[at]], data[at + 1 + data[at]], at + 2 + data[at]
    size, at = ((1, 1, 2, 4, 8, 4, 8)[kind - 0xC3], at) if 0xC3 <= kind <= 0xC9 else (unpack_from(">I", data, at)[0], at + 4)
    return data[at:at + size] if key == wanted else field(data, wanted, at + size)
def ask(request, body, answer):  # stores the messages that come before the answer
    link.write(sized(pack(">BI", request, 1) + body)); link.flush()
    while True:
        length, kind, _ = unpack(">IBI", link.read(9))
        body, = unpack(f"{length - 5}s", link.read(length - 5))  # fails on a frame that was cut
        if kind == answer: return body
        if kind == 0xFF: sys.exit(f"error {body[1]}: {body[10:].decode()}")
        if kind == 0x83:
            row = body[:24], field(body[38:], b"queue").decode(), body[38 + unpack_from(">I", body, 34)[0]:]
            if db.execute("insert or ignore into inbox values (?, ?, ?, 1)", row).rowcount: print(*row[1:], flush=True)
def settle(request, answer, more=b""):  # RESUME and CONFIRM: name what is noted, forget it after the answer
    noted = db.execute("select uid from inbox where noted").fetchall()
    ask(request, pack(">I", len(noted)) + b"".join(uid for uid, in noted) + more, answer)
    db.executemany("update inbox set noted = 0 where uid = ?", noted)

me = dict(zip(("incarnation", "session", "giver"), db.execute("select * from me").fetchone()))
welcome = ask(0x01, fields(version=1, device=name, token=os.environ.get("MQE_DEVICE_TOKEN", "").encode(), **me), 0x81)
numbers = unpack(">qq", field(welcome, b"incarnation") + field(welcome, b"session"))
db.execute("update me set incarnation = ?, session = ?, giver = ?", (*numbers, field(welcome, b"giver")))
settle(0x02, 0x82, more=pack(">I", 0))
for sequence, queue, text in db.execute("select * from outbox order by sequence").fetchall():
    head = pack(">Q", sequence) + sized(queue.encode(), 1) + b"\0" + sized(fields(queue=queue, format="MQSTR", ccsid=1208, persistent=True))
    _, outcome, detail = unpack(">QBI", ask(0x07, head + text.encode(), 0x88))
    print("put", sequence, ("taken", f"refused {detail}", "busy")[outcome], flush=True)
    if outcome == 2: break  # the next run sends it again
    db.execute("delete from outbox where sequence = ?", (sequence,))
while any(ask(0x03, pack(">III", 32, 1 << 18, 0), 0x84)[:8]): settle(0x04, 0x85)  # until none is given and none waits
