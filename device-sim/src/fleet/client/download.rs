//! Receives a long body over HTTP, and resumes it after an interruption (large-messages.md#http).
//!
//! A device keeps running checksums instead of the bytes. They survive its crashes, but not a kill of the simulator.

use std::time::Duration;

use bytes::Bytes;
use http_body_util::BodyExt;
use hyper::body::Incoming;
use hyper::{Method, Response, StatusCode};
use mq_wire::Reason;
use mqe::{DeviceMessage, Uid};
use sha2::{Digest, Sha256};

use super::http::{Connection, header};
use super::{Endpoint, add};
use crate::fleet::content::abridge;
use crate::fleet::payload::PayloadScan;

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum DownloadError {
    #[error("a download has no valid Content-Length or Content-Range")]
    NoRange,
    #[error("the gateway sent a range that does not continue the download")]
    WrongRange,
    #[error("a download ended before its last byte")]
    Truncated,
}

/// The part of a body that a device has received.
#[derive(Debug, Default)]
pub(in crate::fleet) struct PartialBody {
    /// The digest that the whole body must have, in hexadecimal.
    sha256: String,
    length: usize,
    received: usize,
    hasher: Sha256,
    scan: PayloadScan,
    /// Whether it is only kept in case its message is offered again under another uid.
    pub(super) is_idle: bool,
}

impl PartialBody {
    /// Adds the bytes at `offset`, other than those that it already has.
    fn append(&mut self, offset: usize, bytes: &[u8]) -> Result<(), DownloadError> {
        let known = self.received.checked_sub(offset).ok_or(DownloadError::WrongRange)?;
        let new = bytes.get(known..).unwrap_or_default();
        self.hasher.update(new);
        self.scan.update(new);
        self.received += new.len();
        Ok(())
    }

    /// Returns the scan of the complete body, or `None` if the body does not match its digest.
    fn verify(&self) -> Result<Option<PayloadScan>, DownloadError> {
        if self.received < self.length {
            return Err(DownloadError::Truncated);
        }
        Ok((hex::encode(self.hasher.clone().finalize()) == self.sha256).then(|| self.scan.clone()))
    }
}

/// Returns the headers that request the rest of the device's incomplete download, if it has one.
pub(super) fn resume_headers(endpoint: &Endpoint) -> Vec<(&'static str, String)> {
    let Some(partial) = &endpoint.disk.memory().partial else { return Vec::new() };
    // Always request the last byte, because the gateway may withdraw the message until it has sent that byte.
    let first = partial.received.min(partial.length.saturating_sub(1));
    vec![("range", format!("bytes={first}-")), ("if-range", format!("\"{}\"", partial.sha256))]
}

/// Reads a successful response, and stores its message once the body is complete and has the digest `sha256`.
///
/// A simulated link changes no bytes, so a mismatch is a fault of the gateway that a retry would hide. The device
/// rejects such a message at once, and the report shows a dead letter.
pub(super) async fn receive(
    connection: &mut Connection<'_>,
    response: Response<Incoming>,
    sha256: &str,
    uid: Uid,
    mut message: DeviceMessage,
) -> anyhow::Result<()> {
    let endpoint = connection.endpoint;
    let (mut offset, length) = start_and_length(&response).ok_or(DownloadError::NoRange)?;
    let kept = endpoint.disk.memory().partial.take().filter(|partial| partial.sha256 == sha256 && offset > 0);
    let mut partial = kept.unwrap_or_else(|| {
        Box::new(PartialBody { sha256: sha256.to_owned(), length, ..PartialBody::default() })
    });
    partial.is_idle = false;
    endpoint.disk.memory().partial = Some(partial);
    endpoint.status.send_modify(|status| status.settled = false);

    let mut body = response.into_body();
    while let Some(frame) = endpoint.with_timeout(Duration::ZERO, body.frame()).await? {
        let Ok(bytes) = frame?.into_data() else { continue };
        endpoint.disk.memory().partial.get_or_insert_default().append(offset, &bytes)?;
        add(&endpoint.network.traffic.downloaded_bytes, bytes.len());
        offset += bytes.len();
    }
    let verified = endpoint.disk.memory().partial.get_or_insert_default().verify()?;
    if let Some(scan) = verified {
        abridge(&mut message, &scan);
        endpoint.store_and_deliver(uid, message).await?;
    } else {
        let path = format!("messages/{uid}/reject?reason={}", Reason::FORMAT_ERROR.0);
        connection.request(Method::POST, &path, &[], Bytes::new()).await?;
        add(&endpoint.options.counts.refused, 1);
    }
    endpoint.disk.memory().partial = None;
    Ok(())
}

/// Returns the offset of a response's first byte, and the length of the whole body.
fn start_and_length<T>(response: &Response<T>) -> Option<(usize, usize)> {
    if response.status() != StatusCode::PARTIAL_CONTENT {
        return Some((0, header(response, "content-length")?.parse().ok()?));
    }
    let (first, rest) = header(response, "content-range")?.strip_prefix("bytes ")?.split_once('-')?;
    Some((first.parse().ok()?, rest.split_once('/')?.1.parse().ok()?))
}
