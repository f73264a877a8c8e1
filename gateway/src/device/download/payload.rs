//! A stored payload as a device downloads it: verified, with its digest, and in UTF-8 if it is text.
//!
//! One pass over the payload yields all that is needed to serve any range of it. The devices of a group share the result.

use std::collections::{HashMap, VecDeque};
use std::ops::Range;
use std::sync::{Arc, Mutex, PoisonError};

use bytes::Bytes;
use mq_wire::TextDecoder;
use mqe::frame::download::PayloadSummary;
use sha2::{Digest, Sha256};
use store::{BlockChecksums, BodyIdentity, BodyReader, StoreError};
use tokio::sync::{OnceCell, Semaphore};

use crate::core::read_blocking;
use crate::device::text::{TextCoding, XML_UTF_8, declared_encoding};

/// The number of stored bytes of text that are converted at a time.
const PIECE_BYTES: usize = 32 << 10;
/// The number of layouts that are kept. One takes up to 150 KiB.
const LAYOUTS_MAX: usize = 256;
/// The number of payloads that are scanned at a time.
const SCANS_MAX: usize = 2;

/// The digest, block checksums and text conversion of a payload.
#[derive(Debug)]
struct Layout {
    summary: PayloadSummary,
    blocks: BlockChecksums,
    is_text: bool,
    /// The boundaries of the pieces in which the text is converted, starting with 0. `None` if it is served as stored.
    conversion: Option<Vec<Boundary>>,
    /// The name of an XML document's encoding in the first converted piece, if it is replaced.
    replaced_name: Option<Range<usize>>,
}

/// A position between two characters.
#[derive(Debug, Clone, Copy)]
struct Boundary {
    stored: u32,
    converted: u32,
    decoder: TextDecoder,
}

type LayoutKey = (BodyIdentity, Option<TextCoding>);
type SharedLayout = Arc<OnceCell<Arc<Layout>>>;

/// The layouts of the payloads that were first downloaded most recently.
#[derive(Debug)]
pub(crate) struct Layouts {
    known: Mutex<(HashMap<LayoutKey, SharedLayout>, VecDeque<LayoutKey>)>,
    scans: Semaphore,
}

impl Default for Layouts {
    fn default() -> Self {
        Self { known: Mutex::default(), scans: Semaphore::new(SCANS_MAX) }
    }
}

impl Layouts {
    /// Prepares a payload. With a `coding`, it is served in UTF-8 if all of it converts.
    pub(super) async fn payload(
        &self,
        body: BodyReader,
        coding: Option<TextCoding>,
    ) -> Result<Payload, StoreError> {
        let shared =
            body.identity().map_or_else(SharedLayout::default, |identity| self.entry((identity, coding)));
        let scan = async || {
            let _permit = self.scans.acquire().await;
            let body = body.clone();
            read_blocking(move || scan(&body, coding).map(Arc::new)).await
        };
        let layout = Arc::clone(shared.get_or_try_init(scan).await?);
        Ok(Payload { body, layout })
    }

    fn entry(&self, key: LayoutKey) -> SharedLayout {
        let (by_key, by_age) = &mut *self.known.lock().unwrap_or_else(PoisonError::into_inner);
        if !by_key.contains_key(&key) {
            if by_age.len() == LAYOUTS_MAX {
                by_age.pop_front().map(|oldest| by_key.remove(&oldest));
            }
            by_age.push_back(key.clone());
        }
        Arc::clone(by_key.entry(key).or_default())
    }
}

#[derive(Debug, Clone)]
pub(in crate::device) struct Payload {
    body: BodyReader,
    layout: Arc<Layout>,
}

impl Payload {
    pub(in crate::device) fn summary(&self) -> PayloadSummary {
        self.layout.summary
    }

    pub(in crate::device) fn is_text(&self) -> bool {
        self.layout.is_text
    }

    /// Reads and verifies a range, which must be within the payload and not empty.
    pub(super) async fn read(&self, range: Range<u32>) -> Result<Bytes, StoreError> {
        let Some(boundaries) = &self.layout.conversion else {
            return self.read_stored(range).await;
        };
        let first = boundaries[boundaries.partition_point(|at| at.converted <= range.start) - 1];
        let last = boundaries[boundaries.partition_point(|at| at.converted < range.end)];
        // The scan has converted the same bytes.
        let stored = self.read_stored(first.stored..last.stored).await?;
        let mut text = first.decoder.decode(&stored).map_err(|_| StoreError::Stopped)?.into_owned();
        if first.stored == 0
            && let Some(name) = self.layout.replaced_name.clone()
        {
            text.replace_range(name, XML_UTF_8);
        }
        Ok(Bytes::from(text)
            .slice((range.start - first.converted) as usize..(range.end - first.converted) as usize))
    }

    async fn read_stored(&self, range: Range<u32>) -> Result<Bytes, StoreError> {
        let range = range.start as usize..range.end as usize;
        if let Some(bytes) = self.body.try_read(range.clone(), &self.layout.blocks) {
            return Ok(bytes);
        }
        let Self { body, layout } = self.clone();
        read_blocking(move || body.read(range, &layout.blocks)).await
    }
}

fn scan(body: &BodyReader, coding: Option<TextCoding>) -> Result<Layout, StoreError> {
    if let Some(decoder) = coding.and_then(TextCoding::decoder)
        && let Some(layout) = scan_text(body, decoder, None)?
    {
        return Ok(layout);
    }
    let mut digest = Sha256::new();
    let blocks = body.scan(|bytes| digest.update(bytes))?;
    let summary = PayloadSummary::new(body.length() as u32, digest.finalize().into());
    Ok(Layout { summary, blocks, is_text: false, conversion: None, replaced_name: None })
}

/// Returns `None` if the payload does not convert without loss.
fn scan_text(
    body: &BodyReader,
    decoder: TextDecoder,
    replaced_name: Option<Range<usize>>,
) -> Result<Option<Layout>, StoreError> {
    let mut digest = Sha256::new();
    let mut end = Boundary { stored: 0, converted: 0, decoder };
    let mut boundaries = vec![end];
    let mut is_valid = true;
    let mut is_changed = false;
    let mut declared_name = None;

    // The start of a character that continues in the next piece.
    let mut pending = Vec::new();
    let blocks = body.scan(|bytes| {
        for piece in bytes.chunks(PIECE_BYTES) {
            if !is_valid {
                return;
            }
            pending.extend_from_slice(piece);
            let Ok((mut text, length)) = end.decoder.decode_piece(&pending) else { return is_valid = false };
            is_changed |= text.as_bytes() != &pending[..length];
            if boundaries.len() == 1 {
                declared_name = declared_encoding(&text);
                if replaced_name.is_some()
                    && let Some(name) = declared_name.take()
                {
                    text.to_mut().replace_range(name, XML_UTF_8);
                }
            }
            digest.update(text.as_bytes());
            end.stored += length as u32;
            end.converted += text.len() as u32;
            boundaries.push(end);
            pending.drain(..length);
        }
    })?;

    // Only the whole text shows whether its declaration has become wrong.
    if is_valid && is_changed && declared_name.is_some() {
        return scan_text(body, decoder, declared_name);
    }
    let summary = PayloadSummary::new(end.converted, digest.finalize().into());
    let conversion = is_changed.then_some(boundaries);
    Ok((is_valid && pending.is_empty()).then_some(Layout {
        summary,
        blocks,
        is_text: true,
        conversion,
        replaced_name,
    }))
}

#[cfg(test)]
mod tests {
    use mq_wire::{Ccsid, Converter, EbcdicNewline, Encoding, FormatName, Mqmd};
    use store::{OpenRecord, OwnerId, Record};

    use super::*;
    use crate::device::text::PayloadForm;

    async fn payload_of(stored: Vec<u8>, ccsid: i32, encoding: Encoding) -> Payload {
        let record = Record { owner: OwnerId(0), envelope: Bytes::new(), body: stored.into(), file: None };
        let md = Mqmd { format: FormatName::STRING, ccsid: Ccsid(ccsid), encoding, ..Mqmd::default() };
        Layouts::default()
            .payload(OpenRecord::from(record).body, PayloadForm::Converted.coding(&md))
            .await
            .unwrap()
    }

    #[tokio::test]
    async fn ranges_of_text_are_those_of_its_utf8_form() {
        for (ccsid, encoding, unit) in [
            (1208, Encoding::BIG, "a😀é"),
            (1200, Encoding::BIG, "a😀"),
            (1200, Encoding::LITTLE, "a😀"),
            (819, Encoding::BIG, "grün"),
            (943, Encoding::BIG, "a表"),
            (930, Encoding::BIG, "a日本"),
            (5488, Encoding::BIG, "1😀中"),
            (500, Encoding::BIG, "Preis\n"),
        ] {
            let text = unit.repeat(40_000).into_bytes();
            let to = (Ccsid(ccsid), encoding);
            let mut stored = Vec::new();
            let converter = Converter::new((Ccsid::UTF_8, encoding), to, EbcdicNewline::NlToLf).unwrap();
            assert_eq!(converter.convert(&text, &mut stored), Ok(0));
            let payload = payload_of(stored, ccsid, encoding).await;
            assert!(payload.is_text(), "{ccsid}");
            assert_eq!(
                payload.summary(),
                PayloadSummary::new(text.len() as u32, Sha256::digest(&text).into())
            );
            for start in (0..text.len()).step_by(9_973) {
                let end = text.len().min(start + 40_001);
                assert_eq!(
                    payload.read(start as u32..end as u32).await.unwrap(),
                    text[start..end],
                    "{ccsid}"
                );
            }
        }
    }

    #[tokio::test]
    async fn text_with_a_late_error_is_served_unchanged() {
        let stored = [&[b'a'; 100_000][..], b"\xFF"].concat();
        let payload = payload_of(stored.clone(), 1208, Encoding::BIG).await;
        assert!(!payload.is_text());
        assert_eq!(payload.summary(), PayloadSummary::new(100_001, Sha256::digest(&stored).into()));
    }
}
