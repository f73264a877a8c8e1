//! The bytes of an exit's message, stored so that neither a clone nor a change to the header copies the
//! payload.

use std::sync::{Arc, OnceLock};

use bytes::{Bytes, BytesMut};
use mq_wire::Mqxqh;

#[derive(Debug, Clone)]
pub(super) enum Content {
    /// Contiguous bytes that are shared with clones.
    Shared(Bytes),
    /// A complete MQXQH, and a payload that is stored separately.
    Split {
        header: Arc<[u8]>,
        payload: Bytes,
        /// A contiguous copy of both, made when an exit first asks for one.
        joined: OnceLock<Bytes>,
    },
    /// A private copy, made on the first change that may affect the payload.
    Owned(BytesMut),
}

impl Content {
    pub(super) fn split(header: &[u8], payload: Bytes) -> Self {
        Self::Split { header: header.into(), payload, joined: OnceLock::new() }
    }

    /// Returns the bytes at the position of the MQXQH, and those after it.
    pub(super) fn parts(&self) -> (&[u8], &[u8]) {
        if let Self::Split { header, payload, .. } = self {
            return (header, payload);
        }
        let bytes = self.contiguous();
        bytes.split_at(bytes.len().min(Mqxqh::LENGTH))
    }

    pub(super) fn contiguous(&self) -> &[u8] {
        match self {
            Self::Shared(bytes) => bytes,
            Self::Split { header, payload, joined } => joined.get_or_init(|| join(header, payload)),
            Self::Owned(bytes) => bytes,
        }
    }

    pub(super) fn contiguous_mut(&mut self) -> &mut BytesMut {
        match self {
            Self::Owned(bytes) => bytes,
            _ => {
                *self = Self::Owned(self.take().into_bytes().into());
                self.contiguous_mut()
            }
        }
    }

    /// Returns mutable bytes that start with the header, and may end with it.
    pub(super) fn header_mut(&mut self) -> &mut [u8] {
        if let Self::Shared(bytes) = self
            && let Some(header) = bytes.get(..Mqxqh::LENGTH)
        {
            *self = Self::split(header, bytes.slice(Mqxqh::LENGTH..));
        }
        match self {
            Self::Split { header, joined, .. } => {
                joined.take();
                Arc::make_mut(header)
            }
            content => content.contiguous_mut(),
        }
    }

    /// Makes a private copy shared, so that clones are cheap again.
    pub(super) fn freeze(&mut self) {
        let Self::Owned(bytes) = self else { return };
        // Each part of a split message would otherwise keep a buffer as large as the original.
        let is_oversized = bytes.capacity() / 2 > bytes.len();
        *self = Self::Shared(if is_oversized {
            Bytes::copy_from_slice(bytes)
        } else {
            std::mem::take(bytes).freeze()
        });
    }

    pub(super) fn into_bytes(self) -> Bytes {
        match self {
            Self::Shared(bytes) => bytes,
            Self::Split { header, payload, joined } => {
                joined.into_inner().unwrap_or_else(|| join(&header, &payload))
            }
            Self::Owned(bytes) => bytes.freeze(),
        }
    }

    pub(super) fn into_payload(self) -> Bytes {
        if let Self::Split { payload, .. } = self {
            return payload;
        }
        let bytes = self.into_bytes();
        bytes.slice(bytes.len().min(Mqxqh::LENGTH)..)
    }

    fn take(&mut self) -> Self {
        std::mem::replace(self, Self::Shared(Bytes::new()))
    }
}

fn join(header: &[u8], payload: &[u8]) -> Bytes {
    [header, payload].concat().into()
}
