//! Reads the body of an HTTP request within the budget, for devices and operators.

use std::time::Duration;

use axum::body::{Body, HttpBody};
use bytes::Bytes;
use http_body_util::{BodyExt, Limited};
use mq_wire::ReassemblyBuffer;

use super::{MemoryReservation, PartialMessage, Upload, UploadError};
use crate::erased::boxed;

/// The length of a refused body that is still read.
const DISCARDED_BYTES_MAX: usize = 150 << 20;

/// The reason why a body was not received.
#[derive(Debug, Clone, Copy, thiserror::Error)]
pub(crate) enum BodyError {
    #[error("a body may have up to {0} bytes")]
    TooLong(usize),
    #[error("the upload was broken off")]
    BrokenOff,
    #[error(transparent)]
    Upload(#[from] UploadError),
}

impl Upload {
    /// Reads a body of up to `limit` bytes. Keep the reservation until its message is stored or refused.
    pub(crate) async fn read_body(
        mut self,
        mut body: Body,
        limit: usize,
    ) -> Result<(Bytes, Option<MemoryReservation>), BodyError> {
        let read = self.read_frames(&mut body, limit).await;
        if let Err(BodyError::TooLong(_) | BodyError::Upload(UploadError::NoMemory)) = read {
            tokio::spawn(boxed(discard(body, self.reservation.budget.0.stall_max)));
        }
        let bytes = read?;
        let reservation = self.complete(bytes.len());
        Ok((bytes, reservation))
    }

    async fn read_frames(&mut self, body: &mut Body, limit: usize) -> Result<Bytes, BodyError> {
        let expected = body.size_hint().exact().map_or(Ok(limit), usize::try_from);
        let expected = expected.ok().filter(|length| *length <= limit).ok_or(BodyError::TooLong(limit))?;
        let mut buffer = ReassemblyBuffer::default();
        buffer.append(&[], expected);
        loop {
            // Count at least one byte, so that a request that sends no body can also be detected as stalled.
            let partial = PartialMessage { received: buffer.len().max(1), expected };
            self.spool(partial, [&mut buffer]).await?;
            let Some(frame) = self.read(partial, body.frame()).await? else { break };
            let data = frame.map_err(|_| BodyError::BrokenOff)?.into_data().unwrap_or_default();
            buffer.append(&data, expected);
            if buffer.len() > expected {
                return Err(BodyError::TooLong(limit));
            }
        }

        buffer.finish();
        let whole = PartialMessage { received: buffer.len(), expected: buffer.len() };
        while buffer.moved_bytes() > 0 && !self.spool(whole, [&mut buffer]).await? {
            self.may_read(whole, true);
            self.watch().await?;
        }
        Ok(buffer.into_bytes())
    }
}

/// Reads the rest of a refused body. A client that sends all of it before it reads would otherwise see a reset instead of the
/// response, and repeat the request.
async fn discard(body: Body, stall_max: Duration) {
    let mut body = Limited::new(body, DISCARDED_BYTES_MAX);
    while let Ok(Some(Ok(_))) = tokio::time::timeout(stall_max, body.frame()).await {}
}
