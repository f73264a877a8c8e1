//! The `decompress` exit.

use std::io::Read;

use async_trait::async_trait;
use flate2::read::{DeflateDecoder, MultiGzDecoder, ZlibDecoder};
use mq_wire::Reason;

use crate::{DataOptions, ExitContext, ExitError, ExitMessage, ExitResponse, ReceiveExit};

/// `decompress`: decompresses message data, so that small devices do not have to.
///
/// | Option | Values |
/// |---|---|
/// | `format` | `gzip` (RFC 1952; the default), `zlib` (RFC 1950), `deflate` (RFC 1951) |
/// | `max` | The maximum decompressed size in bytes: 1 to 104857600, default 4194304 (the limit for a device) |
/// | `other` | For data that is not in this format: `pass` (unchanged; the default) or `fail` (undelivered with 2110) |
///
/// If the message has an MQRFH2 with properties, the data after it is decompressed and the properties are
/// kept. A message that exceeds `max` is undelivered with 2030; decompression stops at that limit.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Decompress {
    format: Format,
    max: u64,
    fail_on_other_format: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Format {
    Gzip,
    Zlib,
    Deflate,
}

impl Decompress {
    /// The exit's kind in the configuration.
    pub const KIND: &'static str = "decompress";

    /// Creates the exit from its data string.
    pub fn from_data(data: &str) -> Result<Self, ExitError> {
        let mut options = DataOptions::parse(data)?;
        let formats = [("gzip", Format::Gzip), ("zlib", Format::Zlib), ("deflate", Format::Deflate)];
        let exit = Self {
            format: options.take_choice("format", &formats)?,
            max: options.take_amount("max", "bytes", 1, 104_857_600)?.unwrap_or(4_194_304),
            fail_on_other_format: options.take_choice("other", &[("pass", false), ("fail", true)])?,
        };
        options.finish(&["format", "max", "other"])?;
        Ok(exit)
    }

    /// Decompresses `data`. The output is limited to `max + 1` bytes, so that the caller can detect oversized
    /// data.
    fn decompress(&self, data: &[u8]) -> std::io::Result<Vec<u8>> {
        let mut decompressed = Vec::new();
        let limit = self.max + 1;
        match self.format {
            Format::Gzip => MultiGzDecoder::new(data).take(limit).read_to_end(&mut decompressed)?,
            Format::Zlib => ZlibDecoder::new(data).take(limit).read_to_end(&mut decompressed)?,
            Format::Deflate => DeflateDecoder::new(data).take(limit).read_to_end(&mut decompressed)?,
        };
        Ok(decompressed)
    }
}

#[async_trait]
impl ReceiveExit for Decompress {
    async fn receive(
        &self,
        _: &mut ExitContext,
        message: &mut ExitMessage,
    ) -> Result<ExitResponse, ExitError> {
        let decompressed = match self.decompress(message.data()?) {
            Ok(decompressed) if decompressed.len() as u64 > self.max => {
                let why = format!("the decompressed data exceeds {} bytes", self.max);
                return Ok(ExitResponse::SuppressFunction { reason: Reason::MSG_TOO_BIG_FOR_Q, why });
            }
            Ok(decompressed) => decompressed,
            Err(_) if !self.fail_on_other_format => return Ok(ExitResponse::Ok),
            Err(error) => {
                let why = format!("cannot decompress the data: {error}");
                return Ok(ExitResponse::SuppressFunction { reason: Reason::FORMAT_ERROR, why });
            }
        };
        message.set_data(decompressed)?;
        Ok(ExitResponse::Ok)
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use flate2::Compression;
    use flate2::write::{DeflateEncoder, GzEncoder, ZlibEncoder};

    use super::*;
    use crate::testing::{Harness, TestMessage};

    fn compress(format: Format, data: &[u8]) -> Vec<u8> {
        let level = Compression::default();
        match format {
            Format::Gzip => {
                let mut encoder = GzEncoder::new(Vec::new(), level);
                encoder.write_all(data).unwrap();
                encoder.finish().unwrap()
            }
            Format::Zlib => {
                let mut encoder = ZlibEncoder::new(Vec::new(), level);
                encoder.write_all(data).unwrap();
                encoder.finish().unwrap()
            }
            Format::Deflate => {
                let mut encoder = DeflateEncoder::new(Vec::new(), level);
                encoder.write_all(data).unwrap();
                encoder.finish().unwrap()
            }
        }
    }

    async fn run(data: &str, payload: Vec<u8>) -> Result<Vec<u8>, Reason> {
        let mut harness = Harness::new(Decompress::from_data(data).unwrap());
        let mut message = TestMessage::to("Q", "DEV1").payload(payload).build();
        match harness.run(&mut message).await.unwrap() {
            ExitResponse::Ok => Ok(message.payload().unwrap().to_vec()),
            ExitResponse::SuppressFunction { reason, .. } => Err(reason),
            other => panic!("{other:?}"),
        }
    }

    #[tokio::test]
    async fn decompresses_every_format() {
        let data = b"the same again, the same again, the same again".to_vec();
        for (name, format) in [("gzip", Format::Gzip), ("zlib", Format::Zlib), ("deflate", Format::Deflate)] {
            let decompressed = run(&format!("format={name}"), compress(format, &data)).await;
            assert_eq!(decompressed, Ok(data.clone()), "{name}");
        }
    }

    #[tokio::test]
    async fn preserves_mqmde() {
        let grouped = |payload: &[u8]| TestMessage::to("Q", "DEV1").payload(payload).in_group().build();
        let mut message = grouped(&compress(Format::Gzip, b"data"));
        Harness::new(Decompress::from_data("").unwrap()).run(&mut message).await.unwrap();
        assert_eq!(message.bytes(), grouped(b"data").bytes());
    }

    #[tokio::test]
    async fn handles_zip_bomb_and_uncompressed_data() {
        let bomb = compress(Format::Gzip, &vec![0; 10_000_000]);
        assert!(bomb.len() < 20_000);
        assert_eq!(run("max=1000000", bomb.clone()).await, Err(Reason::MSG_TOO_BIG_FOR_Q));
        assert_eq!(run("max=10000000", bomb.clone()).await.map(|data| data.len()), Ok(10_000_000));
        assert_eq!(run("", b"plain".to_vec()).await, Ok(b"plain".to_vec()));
        assert_eq!(run("other=fail", b"plain".to_vec()).await, Err(Reason::FORMAT_ERROR));
        assert_eq!(run("other=fail", bomb[..bomb.len() / 2].to_vec()).await, Err(Reason::MSG_TOO_BIG_FOR_Q));
    }
}
