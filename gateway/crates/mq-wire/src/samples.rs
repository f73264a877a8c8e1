//! An encoded sample of every structure and body in every coding, for tests, fuzzers and the tools of other
//! crates. Add each new wire type to [`all_samples`].

mod calls;
mod commands;
mod segments;
mod structures;

use bytes::BytesMut;

pub use self::commands::commands;

use crate::{ByteOrder, Ccsid, Coding, DecodeError, Writer};

/// An encoded structure or body.
#[derive(Debug, Clone)]
pub struct Sample {
    /// The name of the structure or body.
    pub name: &'static str,
    pub bytes: Vec<u8>,
    /// The byte order and character set of `bytes`.
    pub coding: Coding,
    /// Decodes bytes as this structure and re-encodes them with their original padding.
    pub decode: Decode,
    /// Returns `true` if the sample is still valid when truncated to the given length.
    pub legal_at: fn(usize) -> bool,
}

/// A function that decodes a structure and re-encodes it.
pub type Decode = fn(&[u8], Coding) -> Result<Vec<u8>, DecodeError>;

/// The codings to test: little-endian, big-endian, and big-endian with EBCDIC names.
pub const CODINGS: [Coding; 3] = [
    Coding::NATIVE,
    Coding { order: ByteOrder::Big, ccsid: Ccsid::UTF_8 },
    Coding { order: ByteOrder::Big, ccsid: Ccsid(500) },
];

/// Returns every sample in every coding.
pub fn all_samples() -> Vec<Sample> {
    let mut samples = Vec::new();
    for coding in CODINGS {
        let list = &mut SampleCollector { samples: &mut samples, coding };
        structures::add(list);
        segments::add(list);
        calls::add(list);
        commands::add(list);
    }
    samples
}

/// Collects the samples for one coding.
struct SampleCollector<'a> {
    samples: &'a mut Vec<Sample>,
    coding: Coding,
}

impl SampleCollector<'_> {
    /// Adds a sample that is invalid when truncated.
    fn add(&mut self, name: &'static str, encode: impl FnOnce(&mut Writer<'_>), decode: Decode) {
        self.add_truncatable(name, encode, decode, |_| false);
    }

    /// Adds a sample that is still valid when truncated to a length that `legal_at` accepts.
    fn add_truncatable(
        &mut self,
        name: &'static str,
        encode: impl FnOnce(&mut Writer<'_>),
        decode: Decode,
        legal_at: fn(usize) -> bool,
    ) {
        let bytes = encoded(self.coding, encode);
        self.samples.push(Sample { name, bytes, coding: self.coding, decode, legal_at });
    }
}

fn encoded(coding: Coding, encode: impl FnOnce(&mut Writer<'_>)) -> Vec<u8> {
    let mut out = BytesMut::new();
    encode(&mut Writer::as_read(&mut out, coding));
    out.to_vec()
}
