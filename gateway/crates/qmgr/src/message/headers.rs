//! Finds the chain of MQ headers at the start of message data: its total length, and the format of the data
//! after it. Reports include the headers in full, and segmentation never splits one.
//!
//! When an application puts with a version 2 descriptor, each header is checked against its format name. The
//! headers' contents are not interpreted.

use mq_wire::{ByteOrder, Ccsid, Coding, Encoding, Field, FormatName, Mqdlh, Mqmd, Mqxqh, Reader, Reason};

/// The length of a header chain, and a description of the data after it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Headers {
    /// The total length of the headers in bytes.
    pub(crate) length: usize,
    /// The format of the data after the headers.
    pub(crate) format: FormatName,
    /// The encoding of the data after the headers.
    pub(crate) encoding: Encoding,
    /// The character set of the data after the headers.
    pub(crate) ccsid: Ccsid,
}

/// The maximum number of headers in a chain. Any further ones are treated as data.
const HEADERS_MAX: usize = 32;
/// The minimum length of a header that has a length field (MQRFH is the shortest).
const VARIABLE_MIN: usize = 28;

impl Headers {
    /// Finds the headers of a message. Anything that is not a valid header is treated as data.
    pub(crate) fn parse(md: &Mqmd, data: &[u8]) -> Self {
        let mut found = Self { length: 0, format: md.format, encoding: md.encoding, ccsid: md.ccsid };
        for _ in 0..HEADERS_MAX {
            let Some(next) = found.next(data) else { break };
            found = next;
        }
        found
    }

    /// Returns whether data of this format starts with a header.
    pub(crate) fn is_header_format(format: FormatName) -> bool {
        [FormatName::DEAD_LETTER_HEADER, FormatName::XMIT_Q_HEADER].contains(&format)
            || has_length_field(format)
    }

    fn next(self, data: &[u8]) -> Option<Self> {
        let rest = data.get(self.length..)?;
        let coding = Coding::detect(self.encoding, self.ccsid, rest);
        let order = coding.order;
        // The header's length, and the offsets of the fields that describe the data after it.
        let (length, [encoding, ccsid, format]) = if self.format == FormatName::DEAD_LETTER_HEADER {
            (Mqdlh::length(1), [108, 112, 116])
        } else if self.format == FormatName::XMIT_Q_HEADER {
            (Mqxqh::LENGTH, [128, 132, 136])
        } else if has_length_field(self.format) {
            (usize::try_from(read_i32(rest, 8, order)?).ok()?, [12, 16, 20])
        } else {
            return None;
        };
        if length < VARIABLE_MIN || rest.len() < length {
            return None;
        }
        let ccsid = match read_i32(rest, ccsid, order)? {
            // The character set is unspecified or inherited.
            0 | -2 => self.ccsid,
            number => Ccsid(number),
        };
        Some(Self {
            length: self.length + length,
            format: FormatName::read(rest.get(format..format + 8)?, coding),
            encoding: Encoding(read_i32(rest, encoding, order)?),
            ccsid,
        })
    }
}

/// The required start of a header.
struct HeaderRule {
    format: FormatName,
    id: &'static [u8; 4],
    version: i32,
    /// The minimum total length. A header with a length field must declare at least this.
    length: usize,
    /// The reason code for a header that violates the rule.
    reason: Reason,
}

/// The headers that are validated (IBM MQ reference, MQPUT usage notes).
const RULES: &[HeaderRule] = &[
    HeaderRule {
        format: FormatName::DEAD_LETTER_HEADER,
        id: b"DLH ",
        version: 1,
        length: 172,
        reason: Reason::DLH_ERROR,
    },
    HeaderRule {
        format: FormatName::XMIT_Q_HEADER,
        id: b"XQH ",
        version: 1,
        length: 428,
        reason: Reason::XQH_ERROR,
    },
    HeaderRule {
        format: FormatName::TRIGGER,
        id: b"TM  ",
        version: 1,
        length: 684,
        reason: Reason::TM_ERROR,
    },
    HeaderRule { format: FormatName::IMS, id: b"IIH ", version: 1, length: 84, reason: Reason::IIH_ERROR },
    HeaderRule {
        format: FormatName::RF_HEADER,
        id: b"RFH ",
        version: 1,
        length: 32,
        reason: Reason::RFH_ERROR,
    },
    HeaderRule {
        format: FormatName::RF_HEADER_2,
        id: b"RFH ",
        version: 2,
        length: 36,
        reason: Reason::RFH_ERROR,
    },
];

/// Formats of data that consists of PCF structures.
const PCF: &[FormatName] = &[FormatName::ADMIN, FormatName::EVENT, FormatName::PCF];

/// Checks that the leading headers and any PCF structures match their format names.
pub(crate) fn check(md: &Mqmd, data: &[u8]) -> Result<(), Reason> {
    let mut at = Headers { length: 0, format: md.format, encoding: md.encoding, ccsid: md.ccsid };
    for _ in 0..HEADERS_MAX {
        let rest = data.get(at.length..).unwrap_or_default();
        let order = at.encoding.byte_order();
        if PCF.contains(&at.format) {
            return check_pcf(rest, order);
        }
        let next = at.next(data);
        if let Some(rule) = RULES.iter().find(|rule| rule.format == at.format) {
            // An unknown character set may be an EBCDIC code page.
            let may_be_ebcdic = at.ccsid.is_ebcdic() || !at.ccsid.is_known();
            let reader = Reader::new(rest, Coding::detect(at.encoding, at.ccsid, rest));
            let id_matches = rest.starts_with(rule.id) || (may_be_ebcdic && reader.at_struc_id(*rule.id));
            let complete = rest.len() >= rule.length && read_i32(rest, 4, order) == Some(rule.version);
            let length_is_valid = !has_length_field(rule.format)
                || next.is_some_and(|next| next.length - at.length >= rule.length);
            if !(id_matches && complete && length_is_valid) {
                return Err(rule.reason);
            }
        }
        let Some(next) = next else { break };
        at = next;
    }
    Ok(())
}

/// Checks that consecutive PCF structures, each with its length at offset 4, exactly cover the data (2149).
fn check_pcf(data: &[u8], order: ByteOrder) -> Result<(), Reason> {
    /// The size of the type and length fields.
    const LENGTH_MIN: usize = 8;
    let mut rest = data;
    while !rest.is_empty() {
        let length = read_i32(rest, 4, order).and_then(|length| usize::try_from(length).ok());
        let next = length.filter(|length| *length >= LENGTH_MIN).and_then(|length| rest.get(length..));
        rest = next.ok_or(Reason::PCF_ERROR)?;
    }
    Ok(())
}

/// Returns whether headers of this format have the layout of all `MQH*` headers: the length at offset 8, and
/// the next encoding, character set and format at 12, 16 and 20.
fn has_length_field(format: FormatName) -> bool {
    format.as_bytes().starts_with(b"MQH") || format == FormatName::IMS || format == FormatName::CICS
}

/// Returns whether data of this format can be split anywhere, which is true of text, unformatted data and
/// application formats.
pub(crate) fn can_be_segmented(format: FormatName) -> bool {
    format == FormatName::STRING || !format.as_bytes().starts_with(b"MQ")
}

fn read_i32(bytes: &[u8], at: usize, order: ByteOrder) -> Option<i32> {
    let bytes: [u8; 4] = bytes.get(at..at + 4)?.try_into().ok()?;
    Some(match order {
        ByteOrder::Big => i32::from_be_bytes(bytes),
        ByteOrder::Little => i32::from_le_bytes(bytes),
    })
}

#[cfg(test)]
mod tests {
    use bytes::BytesMut;
    use mq_wire::{Chars, Coding, Writer};

    use super::*;

    fn dead_letter(format: &str, data: &[u8]) -> Vec<u8> {
        let header = Mqdlh {
            format: Chars::truncated(format),
            encoding: Encoding::BIG,
            ccsid: Ccsid::UTF_8,
            ..Mqdlh::default()
        };
        let mut out = BytesMut::new();
        header.encode(&mut Writer::new(&mut out, Coding::NATIVE));
        [&out[..], data].concat()
    }

    /// Builds a big-endian MQRFH2 without folders, followed by `data`.
    fn properties(format: &[u8; 8], data: &[u8]) -> Vec<u8> {
        let mut out = Vec::from(*b"RFH \0\0\0\x02\0\0\0\x24");
        out.extend([0, 0, 1, 0x11, 0xFF, 0xFF, 0xFF, 0xFE]);
        out.extend(format);
        out.extend([0, 0, 0, 0, 0, 0, 4, 0xB8]);
        out.extend(data);
        out
    }

    fn check(format: &str, data: &[u8], length: usize, last_format: &str) {
        let md = Mqmd { format: Chars::truncated(format), ..Mqmd::default() };
        let found = Headers::parse(&md, data);
        assert_eq!((found.length, found.format.text().as_str()), (length, last_format));
    }

    #[test]
    fn follows_chained_headers() {
        check("", b"data", 0, "");
        check("MQSTR", b"data", 0, "MQSTR");
        check("MQDEAD", &dead_letter("MQSTR", b"data"), 172, "MQSTR");
        let chain = dead_letter("MQHRF2", &properties(b"MQSTR   ", b"data"));
        check("MQDEAD", &chain, 172 + 36, "MQSTR");
        let md = Mqmd { format: Chars::truncated("MQDEAD"), ..Mqmd::default() };
        let found = Headers::parse(&md, &chain);
        assert_eq!((found.encoding, found.ccsid), (Encoding::BIG, Ccsid::UTF_8), "inherited");
    }

    /// Returns the reason code of the header check, or 0 if it passes.
    fn reason_code(format: FormatName, data: &[u8]) -> i32 {
        let md = Mqmd { format, encoding: Encoding::BIG, ..Mqmd::default() };
        super::check(&md, data).map_or_else(|reason| reason.0, |()| 0)
    }

    #[test]
    fn headers_must_match_their_format() {
        let native = Mqmd { format: FormatName::DEAD_LETTER_HEADER, ..Mqmd::default() };
        let chain = dead_letter("MQHRF2", &properties(b"MQSTR   ", b"data"));
        assert_eq!(super::check(&native, &chain), Ok(()));
        let mut second = chain.clone();
        second[172 + 7] = 9;
        assert_eq!(super::check(&native, &second), Err(Reason::RFH_ERROR), "every header is checked");
        for length in 0..172 {
            assert_eq!(super::check(&native, &chain[..length]), Err(Reason::DLH_ERROR));
        }
        let ebcdic = Mqmd { ccsid: Ccsid(500), ..native };
        let mut other = chain;
        other[..4].copy_from_slice(&[0xC4, 0xD3, 0xC8, 0x40]);
        assert_eq!(super::check(&ebcdic, &other), Ok(()));
        let good = properties(b"MQSTR   ", b"data");
        assert_eq!(reason_code(FormatName::RF_HEADER_2, &good), 0);
        for (at, byte) in [(0, b'X'), (7, 9), (11, 0xFF), (11, 20), (8, 0xFF)] {
            let mut corrupted = good.clone();
            corrupted[at] = byte;
            assert_eq!(reason_code(FormatName::RF_HEADER_2, &corrupted), 2334, "{at}");
        }
        assert_eq!(reason_code(FormatName::RF_HEADER, &good), 2334, "version 2");
        assert_eq!(reason_code(FormatName::XMIT_Q_HEADER, &[0; 428]), 2260);
        assert_eq!(reason_code(FormatName::TRIGGER, &[0; 684]), 2265);
        assert_eq!(reason_code(FormatName::IMS, &[0; 84]), 2148);
        assert_eq!(reason_code(FormatName::STRING, &[0; 9]), 0);
    }

    #[test]
    fn pcf_structures_must_cover_all_data() {
        let header = [0, 0, 0, 1, 0, 0, 0, 12, 0, 0, 0, 3];
        let twice = [header, header].concat();
        for format in [FormatName::PCF, FormatName::ADMIN, FormatName::EVENT] {
            assert_eq!(
                (reason_code(format, &header), reason_code(format, &twice), reason_code(format, &[])),
                (0, 0, 0)
            );
            assert_eq!(reason_code(format, &[0; 36]), 2149);
            for length in (1..twice.len()).filter(|length| *length != header.len()) {
                assert_eq!(reason_code(format, &twice[..length]), 2149, "{length}");
            }
        }
    }

    #[test]
    fn invalid_header_is_treated_as_data() {
        let complete = dead_letter("MQHRF2", &properties(b"MQSTR   ", b""));
        for length in 0..172 {
            check("MQDEAD", &complete[..length], 0, "MQDEAD");
        }
        for length in 172..complete.len() {
            check("MQDEAD", &complete[..length], 172, "MQHRF2");
        }
        let mut negative = complete.clone();
        negative[172 + 8..172 + 12].fill(0xFF);
        check("MQDEAD", &negative, 172, "MQHRF2");
        let endless = properties(b"MQHRF2  ", b"").repeat(50);
        let md = Mqmd { format: Chars::truncated("MQHRF2"), encoding: Encoding::BIG, ..Mqmd::default() };
        assert_eq!(Headers::parse(&md, &endless).length, 36 * HEADERS_MAX);
    }
}
