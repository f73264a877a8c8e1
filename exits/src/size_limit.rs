//! The `size-limit` exit.

use async_trait::async_trait;
use bytes::Bytes;
use mq_wire::{Properties, Reason, prepend_properties};

use crate::{DataOptions, ExitContext, ExitError, ExitMessage, ExitResponse, ReceiveExit};

/// `size-limit`: refuses messages that are too large for devices.
///
/// The data string is `max=BYTES`, from 0 to 104857600, and applies to the data after the MQXQH. A larger
/// message is undelivered with reason 2030 (MQRC_MSG_TOO_BIG_FOR_Q).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SizeLimit {
    max: usize,
}

impl SizeLimit {
    /// The exit's kind in the configuration.
    pub const KIND: &'static str = "size-limit";

    /// Creates the exit from its data string.
    pub fn from_data(data: &str) -> Result<Self, ExitError> {
        let mut options = DataOptions::parse(data)?;
        let max = options.take_amount("max", "bytes", 0, 104_857_600)?;
        options.finish(&["max"])?;
        let max =
            max.ok_or_else(|| ExitError::option("max", "is required: the maximum message size in bytes"))?;
        Ok(Self { max: max as usize })
    }
}

#[async_trait]
impl ReceiveExit for SizeLimit {
    fn is_restriction(&self) -> bool {
        true
    }

    fn inline_bytes_max(&self) -> Option<usize> {
        Some(usize::MAX)
    }

    async fn receive(
        &self,
        _: &mut ExitContext,
        message: &mut ExitMessage,
    ) -> Result<ExitResponse, ExitError> {
        let bytes = size(message)?;
        if bytes <= self.max {
            return Ok(ExitResponse::Ok);
        }
        let why = format!("the message has {bytes} bytes, but the limit is {}", self.max);
        Ok(ExitResponse::SuppressFunction { reason: Reason::MSG_TOO_BIG_FOR_Q, why })
    }
}

/// Returns the length of the data with its MQRFH2. A copy has separate properties, so their header is built again.
fn size(message: &ExitMessage) -> Result<usize, ExitError> {
    let (description, payload) = message.payload_after_mqmde()?;
    if !message.origin().is_copy || message.separate_properties().is_empty() {
        return Ok(payload.len());
    }
    let mut properties = Properties::default();
    for (name, value) in message.separate_properties() {
        // A name that MQ rejects cannot have been in the original's header.
        _ = properties.set(name, value.clone());
    }
    let (_, header) = prepend_properties(&properties, description, &Bytes::new());
    Ok(header.len() + payload.len())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{Harness, TestMessage};

    #[tokio::test]
    async fn refuses_oversized_message() {
        let mut harness = Harness::new(SizeLimit::from_data("max=4").unwrap());
        for (payload, passes) in [("", true), ("four", true), ("fives", false)] {
            let message = TestMessage::to("Q", "DEV1").payload(payload);
            for message in [message.clone(), message.in_group()] {
                let response = harness.run(&mut message.build()).await.unwrap();
                assert_eq!(response == ExitResponse::Ok, passes, "{payload}: {response:?}");
            }
        }
    }

    #[test]
    fn copy_has_the_size_of_a_direct_message() {
        let plain = TestMessage::to("Q", "DEV1").payload("data");
        for message in [plain.clone(), plain.property("shop", "north").property("jms.Cid", "7")] {
            let copy = message.clone().copy_for_member().build();
            assert_eq!(size(&copy).unwrap(), size(&message.build()).unwrap());
        }
    }

    #[test]
    fn errors_name_the_option() {
        let error = |data: &str| SizeLimit::from_data(data).unwrap_err().to_string();
        assert!(error("").contains("option max") && error("max=x").contains("from 0 to 104857600"));
    }
}
