//! Formats bytes as a hex dump: each line has an offset, 16 bytes in hexadecimal, and the same bytes as text.

use std::io::{self, Write};

use mq_wire::{Ccsid, decode_text};

/// The number of bytes per line.
const LINE_BYTES: usize = 16;
const DIGITS: &[u8; 16] = b"0123456789ABCDEF";

/// Writes a hex dump of all of `data`.
pub(crate) fn dump(data: &[u8], ccsid: Ccsid, out: &mut impl Write) -> io::Result<()> {
    let mut characters = printable_characters(ccsid);
    // In text with double-byte characters, a byte on its own would show a character that is not there.
    if ccsid != Ccsid::UTF_8
        && !ccsid.is_utf_16()
        && decode_text(data, ccsid).is_some_and(|text| text.chars().count() < data.len())
    {
        characters = ['.'; 256];
    }
    let mut line = String::with_capacity(80);
    for (number, bytes) in data.chunks(LINE_BYTES).enumerate() {
        line.clear();
        for (index, byte) in bytes.iter().enumerate() {
            if index > 0 && index % 2 == 0 {
                line.push(' ');
            }
            line.push(char::from(DIGITS[usize::from(byte >> 4)]));
            line.push(char::from(DIGITS[usize::from(byte & 15)]));
        }
        let text = bytes.iter().map(|byte| characters[usize::from(*byte)]);
        write!(out, "    {:08X}:  {line:39}  '", number * LINE_BYTES)?;
        line.clear();
        line.extend(text);
        line.extend(std::iter::repeat_n(' ', LINE_BYTES - bytes.len()));
        writeln!(out, "{line}'")?;
    }
    Ok(())
}

/// Returns the character that each single byte decodes to in `ccsid`, if any.
pub(super) fn characters(ccsid: Ccsid) -> [Option<char>; 256] {
    std::array::from_fn(|byte| {
        let byte = u8::try_from(byte).ok()?;
        decode_text(&[byte], ccsid)?.chars().next()
    })
}

/// Returns the character to print for each byte. ASCII is used for UTF-16 and unknown character sets, and `.`
/// for unprintable bytes.
fn printable_characters(ccsid: Ccsid) -> [char; 256] {
    let characters = characters(if ccsid.is_known() && !ccsid.is_utf_16() { ccsid } else { Ccsid::ASCII });
    characters.map(|character| character.filter(|c| !c.is_control() && *c != '\u{ad}').unwrap_or('.'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(data: &[u8], ccsid: i32, expected: &str) {
        let mut out = Vec::new();
        dump(data, Ccsid(ccsid), &mut out).unwrap();
        assert_eq!(String::from_utf8(out).unwrap(), expected);
    }

    #[test]
    fn formats_hex_dump_lines() {
        check(b"", 819, "");
        check(b"hello", 819, "    00000000:  6865 6C6C 6F                             'hello           '\n");
        check(
            b"0123456789abcdef\n\xE4",
            819,
            "    00000000:  3031 3233 3435 3637 3839 6162 6364 6566  '0123456789abcdef'\n    \
                 00000010:  0AE4                                     '.ä              '\n",
        );
    }

    #[test]
    fn text_column_uses_message_ccsid() {
        check(
            b"\xD8\xD4\xF1",
            500,
            "    00000000:  D8D4 F1                                  'QM1             '\n",
        );
        check(
            b"\xC3\xA4A",
            1208,
            "    00000000:  C3A4 41                                  '..A             '\n",
        );
        check(b"\0A", 1200, "    00000000:  0041                                     '.A              '\n");
        check(
            b"\x83\x41",
            943,
            "    00000000:  8341                                     '..              '\n",
        );
        check(b"A\xE4", 943, "    00000000:  41E4                                     'A.              '\n");
    }
}
