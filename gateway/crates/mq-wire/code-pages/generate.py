#!/usr/bin/env python3
"""Writes `src/ccsid/index.rs` and `tables.bin` for the pages in `pages.csv`. Needs JDK 17 and ICU's library.

A page that `encoding_rs` lacks follows the JDK's character set that IBM's Java client uses for it, or else IBM's
definition in ICU. Its `extension` is a character set of the JDK that supplies the codes which it does not define, and
its `changes` replace single codes. `src/ccsid/table.rs` describes the format.
"""

import copy
import csv
import ctypes
import ctypes.util
import itertools
import struct
import subprocess
from collections import defaultdict
from dataclasses import dataclass, field
from pathlib import Path

HERE = Path(__file__).resolve().parent
OUTPUT = HERE.parent / "src/ccsid"
DUMP = HERE.parents[3] / "tests/interop/java/CharsetDump.java"
DECODES = 1
ENCODES = 2
PAIR = 4
SHIFT_OUT = b"\x0e"
# The JDK exchanges or merges EBCDIC's two line ends.
EBCDIC_CONTROLS = {0x15: "\x85", 0x25: "\n"}
# Some definitions have a currency sign in place of the backslash, which would break JSON, or rotate control characters.
ASCII = {code: chr(code) for code in range(0x80)}


@dataclass
class Mapping:
    texts: dict[int, str] = field(default_factory=dict)
    codes: dict[str, int] = field(default_factory=dict)


def code_of(data: bytes) -> int:
    return int.from_bytes(data[1:3] if len(data) > 2 and data[:1] == SHIFT_OUT else data, "big")


def from_jdk(names: list[str]) -> dict[str, Mapping]:
    mappings: dict[str, Mapping] = defaultdict(Mapping)
    for line in subprocess.check_output(["java", DUMP, *names], text=True).splitlines():
        name, direction, data, utf8 = line.split()
        code = code_of(bytes.fromhex(data))
        text = bytes.fromhex(utf8).decode()
        if direction == "E":
            mappings[name].codes[text] = code
        elif text != "\ufffd":
            mappings[name].texts[code] = text
    return mappings


def from_icu(name: str) -> Mapping:
    library = ctypes.util.find_library("icuuc")
    if library is None:
        raise SystemExit("ICU's library, libicuuc, is not installed")
    ucnv_convert = ctypes.CDLL(library)["ucnv_convert_" + library.rsplit(".", 1)[1]]

    def convert(data: bytes, source: str, target: str) -> bytes:
        out = ctypes.create_string_buffer(32)
        status = ctypes.c_int()
        length = ucnv_convert(target.encode(), source.encode(), out, len(out), data, len(data), ctypes.byref(status))
        if status.value > 0:
            raise SystemExit(f"ICU cannot convert {name}: error {status.value}")
        return out.raw[:length]

    candidates = [bytes([byte]) for byte in range(256)]
    if not convert(SHIFT_OUT, name, "UTF-8"):
        candidates += [SHIFT_OUT + bytes(pair) for pair in itertools.product(range(0x40, 0xFF), repeat=2)]

    mapping = Mapping()
    for data in candidates:
        text = convert(data, name, "UTF-8").decode()
        encoded = convert(text.encode(), "UTF-8", name)
        is_substitute = "\ufffd" in text or "\x1a" in text and encoded != data
        if text and not is_substitute:
            mapping.texts[code_of(data)] = text
            mapping.codes[text] = code_of(encoded)
    return mapping


def define(page: dict[str, str], jdk: dict[str, Mapping]) -> Mapping:
    mapping = copy.deepcopy(jdk[page["name"]]) if page["source"] == "jdk" else from_icu(page["name"])
    if page["extension"]:
        extension = jdk[page["extension"]]
        for code, text in extension.texts.items():
            if code not in mapping.texts:
                mapping.texts[code] = text
                mapping.codes.setdefault(text, code)

    changes = {int(code, 16): text for code, text in (change.split("=") for change in page["changes"].split())}
    mapping.codes = {text: code for text, code in mapping.codes.items() if code not in changes}
    mapping.codes |= {text: code for code, text in changes.items()}
    mapping.texts |= changes
    return mapping


def entries(mapping: Mapping, family: str) -> list[tuple[int, int, str]]:
    """Return the flags, code and text of each mapping."""
    for code, text in (EBCDIC_CONTROLS if family == "Ebcdic" else ASCII).items():
        mapping.texts[code] = text
        mapping.codes[text] = code

    found = []
    for code, text in mapping.texts.items():
        flags = DECODES | ENCODES * (mapping.codes.get(text, code) == code) | PAIR * (len(text) > 1)
        found.append((flags, code, text))
    # A page may have one code for several forms of a character, such as the wave dash.
    found += [(ENCODES, code, text) for text, code in mapping.codes.items() if mapping.texts.get(code) != text]
    return sorted(found)


def pack(sorted_entries: list[tuple[int, int, str]]) -> bytes:
    runs: list[tuple[int, int, list[str]]] = []
    following = None
    for flags, code, text in sorted_entries:
        if flags & PAIR or (flags, code) != following:
            runs.append((flags, code, []))
        runs[-1][2].append(text)
        following = (flags, code + 1)

    packed = bytearray()
    for flags, code, texts in runs:
        units = "".join(texts).encode("utf-16-be")
        packed += struct.pack(">BIH", flags, code, len(units) // 2) + units
    return bytes(packed)


def store(runs: bytes, tables: bytearray) -> str:
    """Return the range of `runs` in `tables`. Pages often have the same multi-byte codes, which they then share."""
    if runs not in tables:
        tables += runs
    start = tables.find(runs)
    return f"{start:_}..{start + len(runs):_}"


def main() -> None:
    pages = list(csv.DictReader((HERE / "pages.csv").read_text(encoding="utf-8").splitlines()))
    pages.sort(key=lambda page: page["family"])
    names = {page["name"] for page in pages if page["source"] == "jdk"}
    jdk = from_jdk(sorted(names | {page["extension"] for page in pages if page["extension"]}))

    tables = bytearray()
    rows = []
    arms = []
    for position, page in enumerate(pages):
        name = page["name"]
        if page["source"] == "encoding_rs":
            source = f"Library(&encoding_rs::{name}_INIT)"
        else:
            found = entries(define(page, jdk), page["family"])
            single = store(pack([entry for entry in found if entry[1] <= 0xFF]), tables)
            multiple = store(pack([entry for entry in found if entry[1] > 0xFF]), tables)
            source = f"Runs([{single}, {multiple}])"
        rows.append(f"    Page::new(Family::{page['family']}, Source::{source}), // {name}\n")
        arms.append(f"        {' | '.join(page['ccsids'].split())} => {position},\n")

    (OUTPUT / "tables.bin").write_bytes(tables)
    (OUTPUT / "index.rs").write_text(f"""//! The supported code pages. Generated by `code-pages/generate.py`.

use super::pages::{{Family, Page}};
use super::table::Source;

/// The number of EBCDIC pages, which come first.
pub(super) const EBCDIC_COUNT: usize = {sum(page["family"] == "Ebcdic" for page in pages)};

#[rustfmt::skip]
pub(super) static PAGES: [Page; {len(pages)}] = [
{"".join(rows)}];

pub(super) const fn position(ccsid: i32) -> Option<usize> {{
    Some(match ccsid {{
{"".join(arms)}        _ => return None,
    }})
}}
""")


if __name__ == "__main__":
    main()
