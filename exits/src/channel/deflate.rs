//! The `deflate` exit.

use async_trait::async_trait;
use bytes::BytesMut;
use flate2::{Compress, Compression, Decompress, FlushCompress, FlushDecompress};
use mq_wire::{Msh, SegmentKind};

use super::{ChannelContext, ChannelExit, SegmentExit, SegmentResponse};
use crate::{DataOptions, ExitError};

const HEADERS: usize = SegmentKind::Tsh.header_length() + Msh::WHOLE;
/// The size of the output buffer. It exceeds every segment size, so output that fills it is rejected as too
/// long.
const BUFFER_SIZE: usize = 64 * 1024;

/// `deflate`: a send and receive exit that compresses segments.
///
/// Both ends of the channel specify:
///
/// ```text
/// SENDEXIT('deflate') RCVEXIT('deflate')
/// ```
///
/// SENDDATA may specify `level=1` (fastest, the default) to `level=9`. Segment headers stay uncompressed. The
/// data after them forms one raw deflate stream (RFC 1951) per direction, flushed after each segment, so
/// short messages benefit from earlier ones.
#[derive(Debug)]
pub struct Deflate {
    level: Compression,
    /// The compressor. Each object handles only one direction, so this and `decompressor` are created on
    /// first use.
    compressor: Option<Compress>,
    decompressor: Option<Decompress>,
    buffer: Vec<u8>,
}

impl Deflate {
    /// The exit's name in SENDEXIT and RCVEXIT.
    pub const KIND: &'static str = "deflate";

    /// Creates the exit from SENDDATA or RCVDATA.
    pub fn from_data(data: &str) -> Result<Self, ExitError> {
        let mut options = DataOptions::parse(data)?;
        let level = Compression::new(options.take_number("level", 1, 9)?.unwrap_or(1) as u32);
        options.finish(&["level"])?;
        Ok(Self { level, compressor: None, decompressor: None, buffer: vec![0; BUFFER_SIZE] })
    }
}

impl ChannelExit for Deflate {}

#[async_trait]
impl SegmentExit for Deflate {
    /// Reserves space for deflate's block headers, by which incompressible data grows.
    fn space(&self) -> u32 {
        256
    }

    async fn send(
        &mut self,
        _channel: &ChannelContext,
        segment: &mut BytesMut,
    ) -> Result<SegmentResponse, ExitError> {
        if segment.len() > HEADERS {
            let compressor = self.compressor.get_or_insert_with(|| Compress::new(self.level, false));
            let before = compressor.total_out();
            compressor
                .compress(&segment[HEADERS..], &mut self.buffer, FlushCompress::Sync)
                .map_err(ExitError::failed)?;
            segment.truncate(HEADERS);
            segment.extend_from_slice(&self.buffer[..(compressor.total_out() - before) as usize]);
        }
        Ok(SegmentResponse::Ok)
    }

    async fn receive(
        &mut self,
        _channel: &ChannelContext,
        segment: &mut BytesMut,
    ) -> Result<SegmentResponse, ExitError> {
        if segment.len() > HEADERS {
            let decompressor = self.decompressor.get_or_insert_with(|| Decompress::new(false));
            let before = decompressor.total_out();
            decompressor.decompress(&segment[HEADERS..], &mut self.buffer, FlushDecompress::Sync).map_err(
                |error| ExitError::failed(format!("{error}: the partner needs SENDEXIT('deflate')")),
            )?;
            segment.truncate(HEADERS);
            segment.extend_from_slice(&self.buffer[..(decompressor.total_out() - before) as usize]);
        }
        Ok(SegmentResponse::Ok)
    }
}
