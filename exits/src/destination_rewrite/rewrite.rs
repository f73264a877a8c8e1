//! The rewrite rule, applied to the bytes of an MQXQH. Both names are computed before either is written, so
//! the header changes only if the outcome is `Rewritten`. Bytes outside the two names never change.

use std::fmt;
use std::ops::Range;

use mq_wire::{QMgrName, is_name_byte};

use super::{EXACT_MARK, OnlyIfQMgr, Order, RewriteOptions};

/// The byte ranges of the MQXQH fields.
const VERSION: Range<usize> = 4..8;
const REMOTE_Q_NAME: Range<usize> = 8..56;
const REMOTE_Q_MGR_NAME: Range<usize> = 56..104;
const NAMES_END: usize = 104;
/// The length of a complete MQXQH. A shorter header can still be rewritten if it contains both names.
const HEADER_LENGTH: usize = 428;
const NAME_LENGTH: usize = 48;

/// The result of rewriting a header.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Outcome {
    /// Both names were written.
    Rewritten {
        /// Whether the header ends before the end of its embedded descriptor.
        truncated: bool,
    },
    /// The queue name has no separator, so it is an ordinary name.
    NoSeparator,
    /// Not an MQXQH of version 1.
    NotXqh,
    /// The queue manager name is not one to rewrite for.
    NotAddressed,
    /// The header is truncated before the end of the names.
    TooShort,
    /// The queue part is empty.
    EmptyQueue,
    /// The device part is empty.
    EmptyQMgr,
    /// The device's name has more than 48 characters with prefix and suffix.
    NameTooLong,
    /// A part is not a valid MQ name.
    BadName(Part),
}

/// A part of the name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Part {
    /// The queue.
    Queue,
    /// The device, which is a queue manager.
    QMgr,
}

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Rewritten { .. } => "rewritten",
            Self::NoSeparator => "RemoteQName has no separator",
            Self::NotXqh => "not a transmission queue header of version 1",
            Self::NotAddressed => "RemoteQMgrName is not one of the names to rewrite",
            Self::TooShort => "the transmission queue header is truncated",
            Self::EmptyQueue => "the queue part of RemoteQName is empty",
            Self::EmptyQMgr => "the device part of RemoteQName is empty",
            Self::NameTooLong => "the device name exceeds 48 characters with its prefix and suffix",
            Self::BadName(Part::Queue) => "the queue part of RemoteQName contains invalid characters",
            Self::BadName(Part::QMgr) => "the device part of RemoteQName contains invalid characters",
        })
    }
}

/// The two names to write into a header, in the header's character set.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Destination {
    queue: [u8; NAME_LENGTH],
    q_mgr: [u8; NAME_LENGTH],
    truncated: bool,
}

impl Destination {
    /// Writes the names into the header that they were split from, or into any other that is long enough.
    pub fn write(&self, header: &mut [u8]) {
        if let Some(field) = header.get_mut(REMOTE_Q_NAME) {
            field.copy_from_slice(&self.queue);
        }
        if let Some(field) = header.get_mut(REMOTE_Q_MGR_NAME) {
            field.copy_from_slice(&self.q_mgr);
        }
    }
}

/// Rewrites the names of a header in place.
pub fn rewrite(header: &mut [u8], options: &RewriteOptions, gateway_names: &[QMgrName]) -> Outcome {
    match split(header, options, gateway_names) {
        Ok(destination) => {
            destination.write(header);
            Outcome::Rewritten { truncated: destination.truncated }
        }
        Err(outcome) => outcome,
    }
}

/// Returns the names that [`rewrite`] would write, or the reason why it would write none.
pub fn split(
    header: &[u8],
    options: &RewriteOptions,
    gateway_names: &[QMgrName],
) -> Result<Destination, Outcome> {
    // The header must contain both names.
    if header.len() < NAMES_END {
        return Err(Outcome::TooShort);
    }
    // Only an MQXQH of version 1 is rewritten, in either byte order.
    let charset = Charset::detect(header).ok_or(Outcome::NotXqh)?;
    if !matches!(header[VERSION], [0, 0, 0, 1] | [1, 0, 0, 0]) {
        return Err(Outcome::NotXqh);
    }
    // The message must be addressed to one of the configured queue manager names.
    let q_mgr = charset.trimmed(&header[REMOTE_Q_MGR_NAME]);
    let is_q_mgr =
        |name: &QMgrName| name.trimmed().iter().map(|b| charset.encode(*b)).eq(q_mgr.iter().copied());
    let addressed = match &options.only_if_qmgr {
        OnlyIfQMgr::Gateway => gateway_names.iter().any(is_q_mgr),
        OnlyIfQMgr::Any => true,
        OnlyIfQMgr::Names(names) => names.iter().any(is_q_mgr),
    };
    if !addressed {
        return Err(Outcome::NotAddressed);
    }
    // Search for the separator in RemoteQName only.
    let name = charset.trimmed(&header[REMOTE_Q_NAME]);
    let separator = charset.encode(options.separator);
    let at = name.iter().position(|b| *b == separator).ok_or(Outcome::NoSeparator)?;
    // Split at the first separator. Any others stay in the second part.
    let (first, second) = (charset.trimmed(&name[..at]), &name[at + 1..]);
    let (queue, device) = match options.order {
        Order::QueueThenQMgr => (first, second),
        Order::QMgrThenQueue => (second, first),
    };
    if queue.is_empty() {
        return Err(Outcome::EmptyQueue);
    }
    if device.is_empty() {
        return Err(Outcome::EmptyQMgr);
    }
    // Build the device name from the prefix, the device part and the suffix.
    let encoded = |text: &str| text.bytes().map(|b| charset.encode(b)).collect::<Vec<u8>>();
    let mut prefix = encoded(&options.prefix);
    if options.prefix_if_missing && device.starts_with(&prefix) {
        prefix.clear();
    }
    let mut suffix = encoded(&options.suffix);
    // Exact names and classes get no prefix or suffix. The class marker `@` is not valid in names, so it
    // becomes `/`.
    let exact = device.strip_prefix(&encoded(EXACT_MARK)[..]).filter(|name| !name.is_empty());
    let device = match device.split_first() {
        _ if exact.is_some() => {
            (prefix, suffix) = (Vec::new(), Vec::new());
            &device[EXACT_MARK.len()..]
        }
        Some((mark, class)) if !class.is_empty() && matches!(charset.decode(*mark), Some(b'/' | b'@')) => {
            (prefix, suffix) = (encoded("/"), Vec::new());
            class
        }
        _ => device,
    };
    let pad = if options.blank_fill { charset.blank() } else { 0 };
    let q_mgr = padded([&prefix, device, &suffix], pad).ok_or(Outcome::NameTooLong)?;
    if options.strict {
        let is_name = |part: &[u8]| part.iter().all(|b| charset.decode(*b).is_some_and(is_name_byte));
        if !is_name(queue) {
            return Err(Outcome::BadName(Part::Queue));
        }
        if !is_name(device) {
            return Err(Outcome::BadName(Part::QMgr));
        }
    }
    // The caller writes both names into the header.
    let queue = padded([queue, &[], &[]], pad).ok_or(Outcome::NameTooLong)?;
    Ok(Destination { queue, q_mgr, truncated: header.len() < HEADER_LENGTH })
}

/// Concatenates `pieces` into a padded name field. Returns `None` if they do not fit.
fn padded(pieces: [&[u8]; 3], pad: u8) -> Option<[u8; NAME_LENGTH]> {
    let mut field = [pad; NAME_LENGTH];
    let mut end = 0;
    for piece in pieces {
        field.get_mut(end..end + piece.len())?.copy_from_slice(piece);
        end += piece.len();
    }
    Some(field)
}

/// The character set of the names in a header. Name characters have the same codes in all ASCII-based code
/// pages, and likewise in all EBCDIC ones. The structure id is therefore sufficient, and the descriptor's
/// CCSID is not needed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Charset {
    Ascii,
    Ebcdic,
}

/// The contiguous runs of name characters, as (first EBCDIC code, first ASCII code, length).
const EBCDIC_RUNS: [(u8, u8, u8); 12] = [
    (0x4B, b'.', 1),
    (0x61, b'/', 1),
    (0x6C, b'%', 1),
    (0x6D, b'_', 1),
    (0x81, b'a', 9),
    (0x91, b'j', 9),
    (0xA2, b's', 8),
    (0xC1, b'A', 9),
    (0xD1, b'J', 9),
    (0xE2, b'S', 8),
    (0xF0, b'0', 10),
    (0x40, b' ', 1),
];

impl Charset {
    /// Detects the character set from the structure id, which is text and so independent of byte order.
    fn detect(header: &[u8]) -> Option<Self> {
        match header.get(..4)? {
            b"XQH " => Some(Self::Ascii),
            [0xE7, 0xD8, 0xC8, 0x40] => Some(Self::Ebcdic),
            _ => None,
        }
    }

    fn blank(self) -> u8 {
        self.encode(b' ')
    }

    /// Encodes an ASCII name character in this character set.
    fn encode(self, ascii: u8) -> u8 {
        if self == Self::Ascii {
            return ascii;
        }
        let run = EBCDIC_RUNS.iter().find(|(_, first, count)| (*first..first + count).contains(&ascii));
        // Only name characters reach this point, because options and names are validated on creation. The
        // fallback 0x6F is `?` in EBCDIC.
        run.map_or(0x6F, |(ebcdic, first, _)| ebcdic + (ascii - first))
    }

    /// Converts a byte to ASCII. For EBCDIC, returns `None` unless it is a name character or a blank.
    fn decode(self, byte: u8) -> Option<u8> {
        if self == Self::Ascii {
            return Some(byte);
        }
        let run = EBCDIC_RUNS.iter().find(|(first, _, count)| (*first..first + count).contains(&byte));
        run.map(|(first, ascii, _)| ascii + (byte - first))
    }

    /// Returns the field up to its first zero byte, without trailing blanks.
    fn trimmed(self, field: &[u8]) -> &[u8] {
        let end = field.iter().position(|b| *b == 0).unwrap_or(field.len());
        let end = field[..end].iter().rposition(|b| *b != self.blank()).map_or(0, |last| last + 1);
        &field[..end]
    }
}
