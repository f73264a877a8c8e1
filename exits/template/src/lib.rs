//! A template with an exit and an undelivered rule. Keep the structure and replace the logic.

use std::time::Duration;

use mqe_exits::mq_wire::Reason;
use mqe_exits::{
    DataOptions, ExitContext, ExitError, ExitMessage, ExitResponse, ReceiveExit, UndeliveredAction,
    UndeliveredMessage, UndeliveredRule, async_trait,
};

/// Refuses messages without a put date, which indicates a faulty application.
#[derive(Debug)]
pub struct PutTimeLimit {
    refuse: bool,
}

impl PutTimeLimit {
    /// The name to use in `[[exit]] kind = "..."`.
    pub const KIND: &'static str = "put-time-limit";

    /// Parses `data = "refuse=yes"`. An error prevents the gateway from starting, and its text is shown.
    pub fn from_data(data: &str) -> Result<Self, ExitError> {
        let mut options = DataOptions::parse(data)?;
        let refuse = options.take_choice("refuse", &[("yes", true), ("no", false)])?;
        options.finish(&["refuse"])?;
        Ok(Self { refuse })
    }
}

#[async_trait]
impl ReceiveExit for PutTimeLimit {
    async fn receive(
        &self,
        cx: &mut ExitContext,
        message: &mut ExitMessage,
    ) -> Result<ExitResponse, ExitError> {
        // Each instance keeps its own state between calls, so no lock is needed.
        *cx.user_area().state(|| 0_u64) += 1;
        // Puts from devices also reach this exit. Use `cx.direction()` to distinguish them.
        let header = message.xqh()?;
        if self.refuse && header.msg_desc.put_date.is_blank() {
            return Ok(ExitResponse::suppress("the message has no put date"));
        }
        Ok(ExitResponse::Ok)
    }
}

/// Parks messages for unknown devices, retries temporary failures after a fixed delay, and otherwise applies
/// the message's report options.
#[derive(Debug)]
pub struct SmallHours {
    wait: Duration,
}

impl SmallHours {
    /// The name to use in `[gateway] undelivered = "..."`.
    pub const KIND: &'static str = "small-hours";

    /// Parses `undelivered_data = "wait=30"`, in seconds.
    pub fn from_data(data: &str) -> Result<Self, ExitError> {
        let mut options = DataOptions::parse(data)?;
        let wait = options.take_number("wait", 1, 3600)?.unwrap_or(10);
        options.finish(&["wait"])?;
        Ok(Self { wait: Duration::from_secs(wait) })
    }
}

#[async_trait]
impl UndeliveredRule for SmallHours {
    async fn decide(&self, undelivered: &UndeliveredMessage) -> Result<UndeliveredAction, ExitError> {
        Ok(match undelivered.reason {
            Reason::UNKNOWN_REMOTE_Q_MGR => UndeliveredAction::Park,
            _ if undelivered.temporary => UndeliveredAction::Retry(self.wait),
            _ => UndeliveredAction::ReportOptions,
        })
    }
}

#[cfg(test)]
mod tests {
    use mqe_exits::mq_wire::Chars;
    use mqe_exits::testing::{Harness, TestMessage};

    use super::*;

    #[tokio::test]
    async fn refuses_message_without_put_date() {
        let mut harness = Harness::new(PutTimeLimit::from_data("").unwrap());
        let mut bare = TestMessage::to("ORDERS%DEV00042", "GATE1").payload("data").build();
        assert_ne!(harness.run(&mut bare).await.unwrap(), ExitResponse::Ok);
        let dated = TestMessage::to("ORDERS%DEV00042", "GATE1");
        let mut dated = dated.descriptor(|md| md.put_date = Chars::truncated("20300101")).build();
        assert_eq!(harness.run(&mut dated).await.unwrap(), ExitResponse::Ok);
    }

    #[test]
    fn errors_name_the_option() {
        assert!(PutTimeLimit::from_data("refuse=maybe").unwrap_err().to_string().contains("refuse"));
    }
}
