//! Signs each message for its device: `signature` is the HMAC-SHA-256 of `DEVICE QUEUE DIGEST`, in hexadecimal.

use hmac::{Hmac, KeyInit, Mac};
use mqe_exits::prelude::*;
use sha2::{Digest, Sha256};

#[derive(Debug, serde::Deserialize)]
pub struct Sign {
    key_file: Secret,
}

impl Sign {
    pub fn new(setup: &ExitSetup) -> ExitResult<Self> {
        setup.options()
    }
}

#[async_trait]
impl ReceiveExit for Sign {
    fn receives_copies(&self) -> bool {
        true
    }

    async fn receive(&self, cx: &mut ExitContext, message: &mut ExitMessage) -> ExitResult {
        // The copies of a group message inherit its digest, so the data is hashed only once.
        let digest = match message.property("digest")? {
            Some(digest) if cx.is_copy() => digest.to_string(),
            _ => hex::encode(Sha256::digest(message.data()?)),
        };
        message.set_property("digest", digest.as_str())?;
        if !message.is_for_group() {
            let mut mac = Hmac::<Sha256>::new_from_slice(self.key_file.bytes()).map_err(ExitError::failed)?;
            mac.update(format!("{} {} {digest}", message.device()?, message.queue()?).as_bytes());
            message.set_property("signature", hex::encode(mac.finalize().into_bytes()))?;
        }
        Ok(ExitResponse::Ok)
    }
}
