//! A template with an exit and an undelivered rule. Keep the structure and replace the logic.

use std::time::Duration;

use mqe_exits::mq_wire::Reason;
use mqe_exits::prelude::*;
use mqe_exits::{DataOptions, UndeliveredAction, UndeliveredMessage, UndeliveredRule};

/// The keys of the exit's `options` table.
#[derive(serde::Deserialize)]
struct Options {
    keyword: String,
}

/// Gives the highest priority to messages that contain a keyword, and refuses empty ones.
#[derive(Debug)]
pub struct Urgent {
    keyword: String,
    matches: Counter,
}

impl Urgent {
    /// Creates the exit. An error fails `check`, and prevents the gateway from starting.
    pub fn new(setup: &ExitSetup) -> ExitResult<Self> {
        let Options { keyword } = setup.options()?;
        Ok(Self { keyword, matches: setup.counter("urgent_messages", "Messages with the keyword.")? })
    }
}

#[async_trait]
impl ReceiveExit for Urgent {
    async fn receive(&self, _: &mut ExitContext, message: &mut ExitMessage) -> ExitResult {
        if message.data()?.is_empty() {
            return Ok(ExitResponse::suppress("the message is empty"));
        }
        if message.text()?.contains(&self.keyword) {
            message.set_priority(9)?;
            message.set_property("urgent", "yes")?;
            self.matches.inc();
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
    use mqe_exits::testing::{Harness, TestMessage, setup};

    use super::*;

    #[tokio::test]
    async fn keyword_raises_priority() -> ExitResult<()> {
        let mut harness = Harness::new(Urgent::new(&setup("keyword = 'RECALL'"))?);
        let mut message =
            TestMessage::to("NEWS", "DEV00042").payload("RECALL milk").property("lot", 7).build();
        assert_eq!(harness.run(&mut message).await?, ExitResponse::Ok);
        assert_eq!(message.priority()?, 9);
        Ok(())
    }
}
