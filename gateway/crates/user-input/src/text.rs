//! Reads a whole file as text, within the size limit of its kind.

use std::fs::File;
use std::io::{self, Read};
use std::os::fd::AsFd;
use std::path::Path;

use encoding_rs::{Encoding, UTF_16BE, UTF_16LE, WINDOWS_1252};

const MIB: u64 = 1 << 20;
pub(crate) const CTRL_Z: char = '\u{1a}';
pub(crate) const BYTE_ORDER_MARK: char = '\u{feff}';

/// A kind of input file, which determines the size limit and the handling of invalid UTF-8.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Kind {
    name: &'static str,
    pub(crate) bytes_max: u64,
    /// Whether invalid UTF-8 is decoded as Windows-1252 instead of being rejected. This is off where a
    /// misread character would change a path or a secret.
    has_fallback: bool,
}

impl Kind {
    /// The configuration file. The limit allows its `listed` setting to name two million devices.
    pub const CONFIGURATION: Self = Self::new("a configuration file", 32 * MIB, false);
    /// The users and operators files.
    pub const ACCOUNTS: Self = Self::new("a file of accounts", 8 * MIB, false);
    /// A password, token, key or shared secret.
    pub const SECRET: Self = Self::new("a password, token or secret", MIB, false);
    /// An MQSC script.
    pub const SCRIPT: Self = Self::new("an MQSC script", 64 * MIB, true);
    /// The dead-letter handler's rules.
    pub const RULES: Self = Self::new("a rules table", MIB, true);
    /// A list of devices and tokens.
    pub const LIST: Self = Self::new("a device list", 128 * MIB, true);
    /// A client channel definition table.
    pub const CCDT: Self = Self::new("a channel table", 16 * MIB, true);
    /// Certificates, keys and revocation lists. The limit allows a million revoked certificates.
    pub const CERTIFICATES: Self = Self::new("a certificate, key or revocation file", 64 * MIB, true);
    /// A file of the audit trail.
    pub const AUDIT: Self = Self::new("an audit file", 256 * MIB, true);
    /// A message body. The limit is MQ's maximum message length.
    pub const MESSAGE: Self = Self::new("a message", 100 * MIB, false);
    /// The JSON report of a simulation.
    #[doc(hidden)]
    pub const REPORT: Self = Self::new("a report", 256 * MIB, false);

    const fn new(name: &'static str, bytes_max: u64, has_fallback: bool) -> Self {
        Self { name, bytes_max, has_fallback }
    }

    /// Returns a copy with a different size limit, in MiB.
    #[must_use]
    pub const fn at_most_mib(self, mib: u64) -> Self {
        Self { bytes_max: mib * MIB, ..self }
    }

    pub(crate) fn is_message(self) -> bool {
        self.name == Self::MESSAGE.name
    }

    pub(crate) fn too_large(self) -> ReadError {
        ReadError::TooLarge { kind: self.name, mib: self.bytes_max / MIB }
    }
}

/// An error reading input. The message omits the file name, which the caller adds.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ReadError {
    /// An I/O error.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// The input exceeds the limit of its kind.
    #[error("it is larger than {mib} MiB, the limit for {kind}")]
    TooLarge {
        /// A description of the expected kind of input.
        kind: &'static str,
        /// The limit in MiB.
        mib: u64,
    },
    /// The line with this number is not valid UTF-8.
    #[error("line {0} is not valid UTF-8; save the file as UTF-8")]
    NotUtf8(usize),
    /// The input is in an unsupported format.
    #[error("it is {0}; save it as UTF-8 text")]
    Format(&'static str),
}

impl ReadError {
    pub(crate) const BINARY: Self = Self::Format("binary data (it contains zero bytes)");
    pub(crate) const DAMAGED_UTF_16: Self = Self::Format("damaged or truncated UTF-16");

    /// Returns whether the file does not exist.
    pub fn is_not_found(&self) -> bool {
        matches!(self, Self::Io(error) if error.kind() == io::ErrorKind::NotFound)
    }
}

/// Reads a text file. See [`decode`].
pub fn read(path: &Path, kind: Kind) -> Result<String, ReadError> {
    decode(&read_bytes(path, kind)?, kind)
}

/// Reads a text file, or all of standard input if there is no path or it is `-`.
pub fn read_or_stdin(path: Option<&Path>, kind: Kind) -> Result<String, ReadError> {
    match path.filter(|path| *path != Path::new("-")) {
        Some(path) => read(path, kind),
        None => decode(&read_bounded(stdin()?, kind)?, kind),
    }
}

/// Reads the first line of a password file.
pub fn first_line(path: &Path) -> Result<String, ReadError> {
    Ok(read(path, Kind::SECRET)?.lines().next().unwrap_or_default().to_owned())
}

/// Reads exactly the first line of standard input, so that the rest can be read by other means.
pub fn first_line_of_stdin() -> Result<String, ReadError> {
    let (mut input, mut line, mut byte) = (stdin()?.take(Kind::SECRET.bytes_max), Vec::new(), [0]);
    // In little-endian UTF-16, a zero byte completes the line feed.
    while !line.ends_with(if line.starts_with(&[0xFF, 0xFE]) { b"\n\0" } else { b"\n" })
        && input.read(&mut byte)? > 0
    {
        line.extend(byte);
    }
    Ok(decode(&line, Kind::SECRET)?.trim_end_matches('\n').to_owned())
}

/// Reads a file without decoding it.
pub fn read_bytes(path: &Path, kind: Kind) -> Result<Vec<u8>, ReadError> {
    read_bounded(File::open(path)?, kind)
}

pub(crate) fn stdin() -> io::Result<File> {
    Ok(io::stdin().as_fd().try_clone_to_owned()?.into())
}

/// Returns the size of a file, which is zero for a pipe. Fails if it exceeds the limit.
pub(crate) fn checked_size(file: &File, kind: Kind) -> Result<usize, ReadError> {
    let size = Some(file.metadata()?.len()).filter(|size| *size <= kind.bytes_max);
    size.and_then(|size| size.try_into().ok()).ok_or_else(|| kind.too_large())
}

fn read_bounded(file: File, kind: Kind) -> Result<Vec<u8>, ReadError> {
    let mut bytes = Vec::with_capacity(checked_size(&file, kind)?);
    file.take(kind.bytes_max + 1).read_to_end(&mut bytes)?;
    if bytes.len() as u64 > kind.bytes_max { Err(kind.too_large()) } else { Ok(bytes) }
}

/// Decodes UTF-8 or UTF-16 text and converts line endings to LF. Byte order marks and Ctrl-Z are trimmed from
/// each line, because concatenated files may contain them.
pub fn decode(bytes: &[u8], kind: Kind) -> Result<String, ReadError> {
    let text = match detect(bytes, kind)? {
        Some(encoding) => encoding
            .decode_without_bom_handling_and_without_replacement(bytes)
            .or_else(|| {
                // The Windows `copy` command appends Ctrl-Z as a single byte.
                encoding.decode_without_bom_handling_and_without_replacement(bytes.strip_suffix(b"\x1a")?)
            })
            .ok_or(ReadError::DAMAGED_UTF_16)?,
        None if bytes.contains(&0) => return Err(ReadError::BINARY),
        None => match std::str::from_utf8(bytes) {
            Ok(text) => text.into(),
            Err(_) if kind.has_fallback => with_fallback(bytes).into(),
            Err(error) => {
                let before = normalize(&String::from_utf8_lossy(&bytes[..error.valid_up_to()]));
                return Err(ReadError::NotUtf8(1 + before.matches('\n').count()));
            }
        },
    };
    if text.contains('\0') { Err(ReadError::BINARY) } else { Ok(normalize(&text)) }
}

/// Returns the encoding if the input starts as UTF-16, with or without a byte order mark.
pub(crate) fn detect(start: &[u8], kind: Kind) -> Result<Option<&'static Encoding>, ReadError> {
    let (units, _) = start[..start.len().min(64)].as_chunks::<2>();
    let is_ascii_in = |unit: fn([u8; 2]) -> u16| {
        let is_text = |pair: &&[u8; 2]| matches!(unit(**pair), 9 | 10 | 13 | 32..127);
        units.len() >= 2 && 4 * units.iter().filter(is_text).count() >= 3 * units.len()
    };
    match start {
        [0xFF, 0xFE, 0, 0, ..] | [0, 0, 0xFE, 0xFF, ..] => Err(ReadError::Format("UTF-32")),
        [b'P', b'K', 3, 4, ..] | [0xD0, 0xCF, 0x11, 0xE0, ..] if !kind.is_message() => {
            Err(ReadError::Format("a spreadsheet, document or ZIP archive, not CSV or plain text"))
        }
        [0x1F, 0x8B, ..] if !kind.is_message() => Err(ReadError::Format("compressed with gzip")),
        [0xFF, 0xFE, ..] => Ok(Some(UTF_16LE)),
        [0xFE, 0xFF, ..] => Ok(Some(UTF_16BE)),
        _ if is_ascii_in(u16::from_le_bytes) => Ok(Some(UTF_16LE)),
        _ if is_ascii_in(u16::from_be_bytes) => Ok(Some(UTF_16BE)),
        _ => Ok(None),
    }
}

/// Decodes UTF-8, reading only the invalid bytes as Windows-1252, because a file may have been edited on
/// several systems.
pub(crate) fn with_fallback(bytes: &[u8]) -> String {
    let mut text = String::with_capacity(bytes.len());
    for chunk in bytes.utf8_chunks() {
        text.push_str(chunk.valid());
        text.push_str(&WINDOWS_1252.decode_without_bom_handling(chunk.invalid()).0);
    }
    text
}

fn normalize(text: &str) -> String {
    let mut clean = String::with_capacity(text.len());
    // Also accept CR CR LF, which results from converting to Windows line endings twice.
    for line in text.split_inclusive('\n') {
        let ended = line.strip_suffix('\n').map(|line| line.trim_end_matches('\r'));
        for part in ended.unwrap_or(line).split('\r') {
            clean.push_str(part.trim_matches([BYTE_ORDER_MARK, CTRL_Z]));
            clean.push('\n');
        }
        if ended.is_none() {
            clean.pop();
        }
    }
    clean
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn decodes_concatenated_files_and_mixed_endings() {
        let text = decode(b"\xef\xbb\xbfa\r\r\nb\rc\r\n\x1a\xef\xbb\xbfd\xe9\x80\xc3\xa9\x1a", Kind::SCRIPT);
        assert_eq!(text.unwrap(), "a\nb\nc\ndé€é");
    }

    #[test]
    fn errors_name_the_cause() {
        let check = |bytes: &[u8], cause: &str| {
            let error = decode(bytes, Kind::SECRET).unwrap_err().to_string();
            assert!(error.contains(cause), "{error}");
        };
        check(b"a\rb\r\n\xe9", "line 3 is not valid UTF-8");
        check(b"PK\x03\x04", "spreadsheet");
        check(b"\xff\xfea\0b", "truncated UTF-16");
        check(b"\xff\xfe\0\0a\0\0\0", "UTF-32");
        check(b"\0\0\0\0", "binary");
    }
}
