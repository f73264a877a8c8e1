//! The body of an exchange: items of header lines and data, optionally compressed as a whole (http-batches.md#format).

use std::io::{Read, Write};

use axum::http::{HeaderMap, HeaderName, HeaderValue};
use bytes::{Buf, Bytes};
use flate2::Compression;
use flate2::read::MultiGzDecoder;
use flate2::write::GzEncoder;

pub(super) const MEDIA_TYPE: &str = "application/vnd.mqe.batch";
/// The length of a device's batch, before and after decompression, and of the messages in the gateway's.
pub(super) const BYTES_MAX: u32 = 256 << 10;
const ITEMS_MAX: usize = 512;
const HEADERS_MAX: usize = 32;
/// A higher level takes twice the time for a few percent.
const LEVEL: Compression = Compression::new(4);
/// gzip saves nothing on less, and a compressor takes far longer to set up than to run.
const COMPRESSED_BYTES_MIN: usize = 256;

/// The reason why none of a batch can be used.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum BatchError {
    #[error("the batch is cut; it must close with `item: end` and an empty line")]
    Cut,
    #[error("the batch has data after `item: end`")]
    AfterEnd,
    #[error("item {0}: expected `item: KIND`, up to {HEADERS_MAX} lines of `name: value`, and an empty line")]
    InvalidHead(usize),
    #[error("item {0}: `length` must be one number")]
    InvalidLength(usize),
    #[error("a batch may have up to {ITEMS_MAX} items")]
    TooManyItems,
    #[error("a batch may have up to {BYTES_MAX} bytes, also after decompression")]
    TooLong,
    #[error("the batch is not valid gzip, or is cut")]
    InvalidGzip,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) struct Item {
    pub(super) kind: HeaderValue,
    /// All but `item` and `length`.
    pub(super) headers: HeaderMap,
    pub(super) data: Bytes,
}

/// Returns the items before the end. A body without a byte has none.
pub(super) fn parse(mut rest: Bytes) -> Result<Vec<Item>, BatchError> {
    let mut items = Vec::new();
    if rest.is_empty() {
        return Ok(items);
    }
    loop {
        let item = parse_item(&mut rest, items.len())?;
        if item.kind == "end" {
            return if rest.trim_ascii().is_empty() { Ok(items) } else { Err(BatchError::AfterEnd) };
        }
        if items.len() == ITEMS_MAX {
            return Err(BatchError::TooManyItems);
        }
        items.push(item);
    }
}

fn parse_item(rest: &mut Bytes, index: usize) -> Result<Item, BatchError> {
    rest.advance(rest.len() - rest.trim_ascii_start().len());
    let mut headers = HeaderMap::new();
    loop {
        let line = rest.split_to(memchr::memchr(b'\n', rest).ok_or(BatchError::Cut)? + 1);
        if line.trim_ascii().is_empty() {
            break;
        }
        let header = parse_header(&line).filter(|_| headers.len() < HEADERS_MAX);
        let (name, value) = header.ok_or(BatchError::InvalidHead(index))?;
        headers.append(name, value);
    }

    let is_single = |name| headers.get_all(name).into_iter().count() <= 1;
    let has_one_length = is_single("length");
    let has_one_kind = is_single("item");
    let kind = headers.remove("item").filter(|_| has_one_kind).ok_or(BatchError::InvalidHead(index))?;
    let length = headers.remove("length").map_or(Some(0), |length| length.to_str().ok()?.parse().ok());
    let length = length.filter(|_| has_one_length).ok_or(BatchError::InvalidLength(index))?;
    if length > rest.len() {
        return Err(BatchError::Cut);
    }
    Ok(Item { kind, headers, data: rest.split_to(length) })
}

fn parse_header(line: &[u8]) -> Option<(HeaderName, HeaderValue)> {
    let (name, value) = line.split_at(memchr::memchr(b':', line)?);
    Some((HeaderName::from_bytes(name).ok()?, HeaderValue::from_bytes(value[1..].trim_ascii()).ok()?))
}

#[derive(Debug, Default)]
pub(super) struct Writer(Vec<u8>);

impl Writer {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn add(&mut self, kind: &str, headers: &HeaderMap, data: &[u8]) {
        self.add_line("item", kind.as_bytes());
        for (name, value) in headers {
            self.add_line(name.as_str(), value.as_bytes());
        }
        if !data.is_empty() {
            self.add_line("length", data.len().to_string().as_bytes());
        }
        self.0.push(b'\n');
        self.0.extend_from_slice(data);
    }

    pub(super) fn finish(mut self) -> Vec<u8> {
        self.add("end", &HeaderMap::new(), &[]);
        self.0
    }

    fn add_line(&mut self, name: &str, value: &[u8]) {
        for part in [name.as_bytes(), b": ", value, b"\n"] {
            self.0.extend_from_slice(part);
        }
    }
}

/// Returns `None` unless gzip makes the batch shorter.
pub(super) fn compress(batch: &[u8]) -> Option<Vec<u8>> {
    if batch.len() < COMPRESSED_BYTES_MIN {
        return None;
    }
    let mut encoder = GzEncoder::new(Vec::new(), LEVEL);
    encoder.write_all(batch).ok()?;
    encoder.finish().ok().filter(|compressed| compressed.len() < batch.len())
}

pub(super) fn decompress(body: &[u8]) -> Result<Bytes, BatchError> {
    let mut batch = Vec::new();
    let mut limited = MultiGzDecoder::new(body).take(u64::from(BYTES_MAX) + 1);
    limited.read_to_end(&mut batch).map_err(|_| BatchError::InvalidGzip)?;
    if batch.len() > BYTES_MAX as usize { Err(BatchError::TooLong) } else { Ok(batch.into()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn example() -> Vec<u8> {
        let mut writer = Writer::default();
        let headers =
            HeaderMap::from_iter([(HeaderName::from_static("queue"), HeaderValue::from_static("Q"))]);
        writer.add("put", &headers, b"\n\nitem: end\n\n");
        writer.add("put", &headers, &[b'x'; 400]);
        writer.add("confirm", &HeaderMap::new(), b"");
        writer.finish()
    }

    #[test]
    fn data_cannot_imitate_an_item() {
        let items = parse(example().into()).unwrap();
        assert_eq!(Vec::from_iter(items.iter().map(|item| item.data.len())), [13, 400, 0]);
        assert_eq!(items[0].headers["queue"], "Q");
    }

    #[test]
    fn batch_that_is_cut_anywhere_is_refused() {
        let whole = example();
        for length in 1..whole.len() {
            assert_eq!(parse(Bytes::copy_from_slice(&whole[..length])), Err(BatchError::Cut), "{length}");
        }
        let compressed = compress(&whole).unwrap();
        assert_eq!(decompress(&compressed).unwrap(), whole);
        for length in 1..compressed.len() {
            assert_eq!(decompress(&compressed[..length]), Err(BatchError::InvalidGzip), "{length}");
        }
    }

    #[test]
    fn lines_may_end_as_in_http() {
        let items = parse("\r\nItem: put\r\nLength: 2\r\n\r\nhi\r\nitem: end\r\n\r\n".into()).unwrap();
        assert_eq!(items[0].data, "hi");
    }

    #[test]
    fn malformed_batch_names_its_fault() {
        for (text, error) in [
            ("queue: Q\n\n".to_owned(), BatchError::InvalidHead(0)),
            ("item: put\n\nitem put\n\n".to_owned(), BatchError::InvalidHead(1)),
            ("item: put\nitem: end\n\n".to_owned(), BatchError::InvalidHead(0)),
            (format!("item: put\n{}\n", "a: b\n".repeat(HEADERS_MAX)), BatchError::InvalidHead(0)),
            ("item: put\nlength: -1\n\n".to_owned(), BatchError::InvalidLength(0)),
            ("item: put\nlength: 0\nlength: 1\n\nx".to_owned(), BatchError::InvalidLength(0)),
            ("item: end\n\nitem: end\n\n".to_owned(), BatchError::AfterEnd),
            ("item: confirm\n\n".repeat(ITEMS_MAX + 1), BatchError::TooManyItems),
        ] {
            assert_eq!(parse(text.clone().into()), Err(error), "{text}");
        }
    }

    #[test]
    fn expansion_is_limited() {
        let compressed = |length| compress(&vec![0; length as usize]).unwrap();
        assert_eq!(decompress(&compressed(BYTES_MAX)).unwrap().len(), BYTES_MAX as usize);
        assert_eq!(decompress(&compressed(BYTES_MAX + 1)), Err(BatchError::TooLong));
    }

    #[test]
    fn data_that_does_not_shrink_is_left_alone() {
        let noise = (0..200_u64).flat_map(|seed| twox_hash::XxHash64::oneshot(seed, b"").to_be_bytes());
        assert_eq!(compress(&Vec::from_iter(noise)), None);
    }
}
