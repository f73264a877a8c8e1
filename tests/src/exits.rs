//! Exits that the test binary adds to the built-in ones. They are written as a user would write them.

use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use exit_cookbook::{lookup, prefix, sign, split, xml_to_json};
use mq_wire::UserId;
use mqe_exits::channel::{
    AutoDefinitionExit, AutoDefinitionResponse, ChannelContext, ChannelDefinition, ChannelExit,
    ChannelExitConstructor, FailedPut, RetryExit, RetryResponse, SecurityExit, SecurityResponse, SegmentExit,
    SegmentResponse,
};
use mqe_exits::prelude::*;
use mqe_exits::{ProblemReporter, UndeliveredAction, UndeliveredMessage, UndeliveredRule};
use mqe_gateway::GatewayBuilder;

/// Registers all test exits.
pub fn register(gateway: GatewayBuilder) -> GatewayBuilder {
    gateway
        .channel_exit(
            "watchword",
            ChannelExitConstructor::security(|data| Ok(PasswordExit(data.to_owned().into()))),
        )
        .channel_exit("scramble", ChannelExitConstructor::segment(|_| Ok(ScrambleExit)))
        .channel_exit("idle", ChannelExitConstructor::segment(|_| Ok(NoopExit)))
        .channel_exit(
            "tries",
            ChannelExitConstructor::retry(|data| data.parse().map(FixedRetryExit).map_err(ExitError::failed)),
        )
        .channel_exit("by-name", ChannelExitConstructor::auto_definition(|_| Ok(DefineByNameExit)))
        .exit("when-told", |_| Ok(Arc::new(PayloadCommandExit)))
        .exit("exclaim", |_| Ok(Arc::new(ExclaimExit)))
        .rule("park-all", |_| Ok(Arc::new(ParkAllRule)))
        .rule("discard-news", |_| Ok(Arc::new(DiscardNewsRule)))
        .exit_with("by-file", ExitSetup::options::<FileCommandExit>)
        .exit_with("wait", ExitSetup::options::<WaitExit>)
        .exit_with("number", ExitSetup::options::<NumberExit>)
        .exit_with("copy", ExitSetup::options::<CopyExit>)
        .exit_with("alarm", |setup| Ok(AlarmExit(setup.problem_reporter())))
        .exit_with("prefix", prefix::Prefix::new)
        .exit_with("lookup", lookup::Lookup::new)
        .exit_with("xml-to-json", |_| Ok(xml_to_json::XmlToJson))
        .exit_with("sign", sign::Sign::new)
        .exit_with("split", split::Split::new)
}

/// A security exit. The responder asks for the password given as the exit's data, and accepts a caller that
/// knows it as user `app`.
struct PasswordExit(Bytes);

impl ChannelExit for PasswordExit {}

#[async_trait]
impl SecurityExit for PasswordExit {
    async fn begin(&mut self, channel: &ChannelContext) -> Result<SecurityResponse, ExitError> {
        Ok(if channel.calls {
            SecurityResponse::Ok
        } else {
            SecurityResponse::SendAndRequest("word?".into())
        })
    }

    async fn message(
        &mut self,
        channel: &ChannelContext,
        message: &[u8],
    ) -> Result<SecurityResponse, ExitError> {
        Ok(match (channel.calls, message) {
            (true, b"word?") => SecurityResponse::Send(self.0.clone()),
            (true, _) => SecurityResponse::Ok,
            (false, word) if word == self.0 => SecurityResponse::OkAs(UserId::truncated("app")),
            (false, _) => SecurityResponse::CloseChannel("that is not the word".to_owned()),
        })
    }
}

/// A segment exit that XORs every byte that an exit may change. Applying it twice restores the segment.
struct ScrambleExit;

impl ChannelExit for ScrambleExit {}

#[async_trait]
impl SegmentExit for ScrambleExit {
    async fn send(
        &mut self,
        _: &ChannelContext,
        segment: &mut BytesMut,
    ) -> Result<SegmentResponse, ExitError> {
        segment[8..].iter_mut().for_each(|byte| *byte ^= 0x5A);
        Ok(SegmentResponse::Ok)
    }

    async fn receive(
        &mut self,
        channel: &ChannelContext,
        segment: &mut BytesMut,
    ) -> Result<SegmentResponse, ExitError> {
        self.send(channel, segment).await
    }
}

struct NoopExit;

impl ChannelExit for NoopExit {}
impl SegmentExit for NoopExit {}

/// A retry exit that retries a fixed number of times, whatever the reason code.
struct FixedRetryExit(u32);

impl ChannelExit for FixedRetryExit {}

#[async_trait]
impl RetryExit for FixedRetryExit {
    async fn retry(&mut self, _: &ChannelContext, put: &FailedPut) -> Result<RetryResponse, ExitError> {
        Ok(if put.count < self.0 {
            RetryResponse::After(Duration::from_millis(20))
        } else {
            RetryResponse::GiveUp
        })
    }
}

/// An auto-definition exit whose behaviour is selected by the channel name.
struct DefineByNameExit;

impl ChannelExit for DefineByNameExit {}

#[async_trait]
impl AutoDefinitionExit for DefineByNameExit {
    async fn define(
        &mut self,
        channel: &ChannelContext,
        definition: &mut ChannelDefinition,
    ) -> Result<AutoDefinitionResponse, ExitError> {
        match channel.name.to_string().as_str() {
            "REFUSED" => return Ok(AutoDefinitionResponse::Refuse("as told".to_owned())),
            "PANIC" => panic!("as told"),
            "NONSENSE" => definition.set("MAXMSGL", "much"),
            _ => definition.set("MCAUSER", "app"),
        }
        Ok(AutoDefinitionResponse::Define)
    }
}

/// A receive exit that executes the command in a message's payload, and passes all other messages unchanged.
struct PayloadCommandExit;

#[async_trait]
impl ReceiveExit for PayloadCommandExit {
    async fn receive(
        &self,
        _: &mut ExitContext,
        message: &mut ExitMessage,
    ) -> Result<ExitResponse, ExitError> {
        match message.payload()? {
            b"suppress" => return Ok(ExitResponse::suppress("as told")),
            b"close" => return Ok(ExitResponse::CloseChannel),
            b"panic" => panic!("as told"),
            b"nonsense" => message.bytes_mut().truncate(9),
            b"hang" => loop {
                eprintln!("an exit hangs");
                std::thread::park();
            },
            _ => {}
        }
        Ok(ExitResponse::Ok)
    }
}

/// A rule that discards the messages for the queue NEWS, and retries all others.
struct DiscardNewsRule;

#[async_trait]
impl UndeliveredRule for DiscardNewsRule {
    async fn decide(&self, message: &UndeliveredMessage) -> Result<UndeliveredAction, ExitError> {
        let is_news = message.queue.trimmed().starts_with(b"NEWS");
        Ok(if is_news {
            UndeliveredAction::Discard
        } else {
            UndeliveredAction::Retry(Duration::from_secs(1))
        })
    }
}

struct ParkAllRule;

#[async_trait]
impl UndeliveredRule for ParkAllRule {
    async fn decide(&self, _: &UndeliveredMessage) -> Result<UndeliveredAction, ExitError> {
        Ok(UndeliveredAction::Park)
    }
}

/// A receive exit that appends an exclamation mark each time it runs.
struct ExclaimExit;

#[async_trait]
impl ReceiveExit for ExclaimExit {
    async fn receive(&self, _: &mut ExitContext, message: &mut ExitMessage) -> ExitResult {
        message.payload_mut()?.append(b"!");
        Ok(ExitResponse::Ok)
    }
}

/// A receive exit that sets the property `seen` to a device's name, class and groups, and then executes the command in
/// the file with the device's name.
#[derive(serde::Deserialize)]
struct FileCommandExit {
    directory: ConfigPath,
    key_file: Option<Secret>,
}

#[async_trait]
impl ReceiveExit for FileCommandExit {
    fn receives_copies(&self) -> bool {
        true
    }

    async fn receive(&self, cx: &mut ExitContext, message: &mut ExitMessage) -> ExitResult {
        if message.is_for_group() {
            return Ok(ExitResponse::Ok);
        }
        let device =
            if cx.direction() == Direction::FromMq { message.device()? } else { cx.source().to_owned() };
        let info = cx.device_info(&device).await?;
        let command = std::fs::read_to_string(self.directory.join(&device)).unwrap_or_default();
        message
            .set_property("seen", [device, info.class.unwrap_or_default(), info.groups.concat()].join("."))?;
        match command.split_once(' ').unwrap_or((&command, "")) {
            ("retry", _) => return Ok(ExitResponse::retry("not now")),
            ("count", _) => return Ok(ExitResponse::retry(format!("attempt {}", cx.attempt()))),
            ("discard", _) => return Ok(ExitResponse::discard("not needed")),
            ("refuse", _) => return Ok(ExitResponse::suppress("<refused>")),
            ("panic", _) => panic!("the key is {:?}", self.key_file.as_ref().map(Secret::text)),
            ("rewrite", _) => message.set_text("rewritten")?,
            ("emit", queue) => {
                let mut second = message.clone();
                second.set_queue(queue)?;
                cx.emit(second);
            }
            _ => {}
        }
        Ok(ExitResponse::Ok)
    }
}

/// A receive exit that awaits a timer, or by default does nothing.
#[derive(serde::Deserialize)]
struct WaitExit {
    ms: Option<u64>,
}

#[async_trait]
impl ReceiveExit for WaitExit {
    async fn receive(&self, _: &mut ExitContext, _: &mut ExitMessage) -> ExitResult {
        if let Some(ms) = self.ms {
            _ = tokio::time::timeout(Duration::from_millis(ms), std::future::pending::<()>()).await;
        }
        Ok(ExitResponse::Ok)
    }
}

/// A receive exit that numbers all messages in its state, and sets the properties `number` and `stable_id`.
#[derive(serde::Deserialize)]
struct NumberExit {
    /// Whether it asks for a retry instead.
    #[serde(default)]
    retries: bool,
    /// Whether it also sets `stable_id` in the copies of a group message.
    #[serde(default)]
    copies: bool,
}

#[async_trait]
impl ReceiveExit for NumberExit {
    fn receives_copies(&self) -> bool {
        self.copies
    }

    async fn receive(&self, cx: &mut ExitContext, message: &mut ExitMessage) -> ExitResult {
        if self.retries {
            return Ok(ExitResponse::retry(format!("stable id {}", cx.stable_id())));
        }
        message.set_property("stable_id", cx.stable_id().to_string())?;
        if cx.is_copy() {
            return Ok(ExitResponse::Ok);
        }
        let last = cx.state().get("last")?.and_then(|value| str::from_utf8(&value).ok()?.parse::<i64>().ok());
        let number = last.unwrap_or(0) + 1;
        // Let other calls overlap between the read and the write.
        tokio::task::yield_now().await;
        cx.state().set("last", number.to_string(), Duration::MAX)?;
        message.set_property("number", number)?;
        Ok(ExitResponse::Ok)
    }
}

/// A receive exit that emits a copy of each message to a queue.
#[derive(serde::Deserialize)]
struct CopyExit {
    queue: String,
    queue_manager: String,
}

#[async_trait]
impl ReceiveExit for CopyExit {
    async fn receive(&self, cx: &mut ExitContext, message: &mut ExitMessage) -> ExitResult {
        let mut copy = message.clone();
        copy.set_queue(&self.queue)?;
        copy.set_device(&self.queue_manager)?;
        cx.emit(copy);
        Ok(ExitResponse::Ok)
    }
}

/// A receive exit that reports each message's text as its problem. An empty message clears it.
struct AlarmExit(ProblemReporter);

#[async_trait]
impl ReceiveExit for AlarmExit {
    async fn receive(&self, _: &mut ExitContext, message: &mut ExitMessage) -> ExitResult {
        match &*message.text()? {
            "" => self.0.clear(),
            text => self.0.report(text),
        }
        Ok(ExitResponse::Ok)
    }
}
