//! Reads standard input line by line, so that each line is handled as it arrives.

use std::collections::VecDeque;
use std::fs::File;
use std::io::{self, BufRead, BufReader, Read};

use encoding_rs::{Decoder, DecoderResult};
use tokio::sync::mpsc;

use crate::text::{BYTE_ORDER_MARK, CTRL_Z, Kind, ReadError, checked_size, detect, stdin, with_fallback};

/// An iterator over the lines of a stream, without their endings. The size limit of the [`Kind`] applies to
/// each line.
///
/// With [`Kind::MESSAGE`], lines keep bytes that are not UTF-8, and CR ends a line only if the input has no
/// LF. All other kinds yield UTF-8.
#[derive(Debug)]
pub struct Lines<R> {
    input: BufReader<R>,
    kind: Kind,
    /// The decoder, if the input is UTF-16.
    decoder: Option<Decoder>,
    has_started: bool,
    has_line_feed: bool,
    has_ended: bool,
    partial: Vec<u8>,
    complete: VecDeque<Vec<u8>>,
}

impl Lines<File> {
    /// Creates a reader for standard input. A script that is redirected from a file is rejected immediately
    /// if it is too large.
    pub fn from_stdin(kind: Kind) -> Result<Self, ReadError> {
        let file = stdin()?;
        if !kind.is_message() {
            checked_size(&file, kind)?;
        }
        Ok(Self::new(file, kind))
    }
}

impl<R: Read> Lines<R> {
    /// Creates a reader for any stream.
    pub fn new(input: R, kind: Kind) -> Self {
        Self {
            input: BufReader::new(input),
            kind,
            decoder: None,
            has_started: false,
            has_line_feed: false,
            has_ended: false,
            partial: Vec::new(),
            complete: VecDeque::new(),
        }
    }

    fn fill(&mut self) -> Result<(), ReadError> {
        let bytes = match self.input.fill_buf() {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => return Ok(()),
            bytes => bytes?,
        };
        let length = bytes.len();
        self.has_ended = length == 0;
        if !std::mem::replace(&mut self.has_started, true) {
            self.decoder =
                detect(bytes, self.kind)?.map(encoding_rs::Encoding::new_decoder_without_bom_handling);
        }
        let mut decoded = String::new();
        if let Some(decoder) = &mut self.decoder {
            decoded.reserve(2 * length + 16);
            let (result, _) = decoder.decode_to_string_without_replacement(bytes, &mut decoded, length == 0);
            if result != DecoderResult::InputEmpty {
                return Err(ReadError::DAMAGED_UTF_16);
            }
        }
        let bytes = if self.decoder.is_some() { decoded.into_bytes() } else { bytes.to_vec() };
        self.input.consume(length);
        if !self.kind.is_message() && bytes.contains(&0) {
            return Err(ReadError::BINARY);
        }
        for piece in bytes.split_inclusive(|byte| *byte == b'\n') {
            self.partial.extend_from_slice(piece);
            let is_complete = self.partial.pop_if(|last| *last == b'\n').is_some();
            let line = self.partial.strip_suffix(b"\r").unwrap_or(&self.partial);
            if line.len() as u64 > self.kind.bytes_max {
                return Err(self.kind.too_large());
            }
            if is_complete {
                self.finish_line(true);
            }
        }
        if self.has_ended {
            self.partial.pop_if(|last| *last == CTRL_Z as u8);
            if !self.partial.is_empty() && self.partial != BYTE_ORDER_MARK.to_string().as_bytes() {
                self.finish_line(false);
            }
        }
        Ok(())
    }

    fn finish_line(&mut self, at_line_feed: bool) {
        let mut line = std::mem::take(&mut self.partial);
        if !self.has_line_feed && line.starts_with(BYTE_ORDER_MARK.to_string().as_bytes()) {
            line.drain(..BYTE_ORDER_MARK.len_utf8());
        }
        self.has_line_feed |= at_line_feed;
        line.pop_if(|last| *last == b'\r');
        if !self.kind.is_message() {
            let text = with_fallback(&line);
            self.complete
                .extend(text.split('\r').map(|line| line.trim_matches([BYTE_ORDER_MARK, CTRL_Z]).into()));
        } else if self.has_line_feed || std::str::from_utf8(&line).is_err() {
            self.complete.push_back(line);
        } else {
            self.complete.extend(line.split(|byte| *byte == b'\r').map(<[u8]>::to_vec));
        }
    }
}

impl<R: Read> Iterator for Lines<R> {
    type Item = Result<Vec<u8>, ReadError>;

    fn next(&mut self) -> Option<Self::Item> {
        while self.complete.is_empty() && !self.has_ended {
            if let Err(error) = self.fill() {
                self.has_ended = true;
                self.complete.clear();
                return Some(Err(error));
            }
        }
        self.complete.pop_front().map(Ok)
    }
}

/// Reads standard input on a dedicated thread, for async callers.
pub fn stdin_lines(kind: Kind) -> Result<mpsc::Receiver<Result<Vec<u8>, ReadError>>, ReadError> {
    let (mut lines, (sender, receiver)) = (Lines::from_stdin(kind)?, mpsc::channel(2));
    std::thread::Builder::new().spawn(move || lines.try_for_each(|line| sender.blocking_send(line).ok()))?;
    Ok(receiver)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn message_lines_keep_their_bytes() {
        let lines = |input: &[u8]| Lines::new(input, Kind::MESSAGE).map(Result::unwrap).collect::<Vec<_>>();
        assert_eq!(lines(b"one\r\n\nt\rw\0o\n\xff"), [&b"one"[..], b"", b"t\rw\0o", b"\xff"]);
        assert_eq!(lines(b"\xef\xbb\xbfone\rtwo\r\x1a"), [b"one", b"two"]);
        assert!(lines(b"\xff\xfe").is_empty());
    }

    #[test]
    fn rejects_endless_line() {
        let mut lines = Lines::new(io::repeat(b'x'), Kind::MESSAGE.at_most_mib(1));
        assert!(matches!(lines.next(), Some(Err(ReadError::TooLarge { mib: 1, .. }))));
        assert!(lines.next().is_none());
    }
}
