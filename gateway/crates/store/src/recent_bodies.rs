//! Finds a stored body by its content, for copies whose original is not in the current segment (store.md#bodies).

use std::collections::HashMap;

use blake2::{Blake2b256, Digest};

use crate::bodies::WeakBodyFile;
use crate::sharing::BodyPlace;

/// The length from which sharing a body saves enough to be worth its digest.
const BODY_BYTES_MIN: usize = 256;
/// The number of bodies at which all are forgotten. A body that still recurs is then written once more.
const BODIES_MAX: usize = 4096;

/// The digest of a body. It is cryptographic, because senders choose the content, and a collision would deliver
/// another message's data.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) struct BodyDigest([u8; 32]);

impl BodyDigest {
    /// Returns `None` if the body is too short to be looked up.
    pub(crate) fn of(body: &[u8]) -> Option<Self> {
        (body.len() >= BODY_BYTES_MIN).then(|| Self(Blake2b256::digest(body).into()))
    }
}

/// The storage of a body. It may no longer be available to new messages.
#[derive(Debug, Clone)]
pub(crate) enum StoredBody {
    Journal(BodyPlace),
    File(WeakBodyFile),
}

/// The recurring bodies that were stored last. See [`crate::Batch::deduplicate`].
#[derive(Debug, Default)]
pub(crate) struct RecentBodies(HashMap<BodyDigest, StoredBody>);

impl RecentBodies {
    pub(crate) fn get(&self, digest: BodyDigest) -> Option<StoredBody> {
        self.0.get(&digest).cloned()
    }

    pub(crate) fn insert(&mut self, digest: BodyDigest, stored: StoredBody) {
        if self.0.len() >= BODIES_MAX {
            self.0.clear();
        }
        self.0.insert(digest, stored);
    }
}
