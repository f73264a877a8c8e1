//! The `destination-rewrite` exit.

mod rewrite;
#[cfg(test)]
mod tests;

use async_trait::async_trait;
use mq_wire::{QMgrName, Reason, is_name_byte};

pub use rewrite::{Destination, Outcome, Part, rewrite, split};

use crate::{DataOptions, Direction, ExitContext, ExitError, ExitMessage, ExitResponse, ReceiveExit};

/// The prefix that marks a device part as the device's exact name. Neither device names nor class names
/// contain `/`.
pub const EXACT_MARK: &str = "//";

/// Returns the queue name that addresses a device's queue and that JMS reads unchanged, or `None` if there is
/// none.
///
/// JMS decodes `%` and two hexadecimal digits in a queue name, so `ORDERS%DEV1` is written `ORDERS%//DEV1`.
/// The result may be longer than the 48 characters of a queue name.
pub fn jms_safe_address(queue: &str, separator: char, device: &str) -> Option<String> {
    let is_escape = |rest: &str| rest.bytes().take(2).filter(u8::is_ascii_hexdigit).count() == 2;
    let addresses = ["", EXACT_MARK].map(|mark| format!("{queue}{separator}{mark}{device}"));
    addresses.into_iter().find(|address| !address.split('%').skip(1).any(is_escape))
}

/// Options for rewriting names.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RewriteOptions {
    /// The separator between the parts: an ASCII character that is valid in MQ names.
    pub separator: u8,
    /// The order of the two parts.
    pub order: Order,
    /// Text added before the device part.
    pub prefix: String,
    /// Text added after the device part.
    pub suffix: String,
    /// Whether to omit the prefix if the device part already starts with it.
    pub prefix_if_missing: bool,
    /// The queue manager names to rewrite for.
    pub only_if_qmgr: OnlyIfQMgr,
    /// Whether to refuse parts that are not valid MQ names.
    pub strict: bool,
    /// Whether to pad names with blanks. If `false`, they are padded with zero bytes, which also end a name
    /// in MQ.
    pub blank_fill: bool,
    /// The handling of malformed names.
    pub on_error: OnError,
}

/// The order of the queue and device parts in a name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Order {
    /// `QUEUE%DEVICE`.
    QueueThenQMgr,
    /// `DEVICE%QUEUE`. Not idempotent: a second separator stays in the queue's name.
    QMgrThenQueue,
}

/// The queue manager names for which queue names are rewritten.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum OnlyIfQMgr {
    /// The gateway's own names.
    Gateway,
    /// Any name.
    Any,
    /// Only the listed queue manager names.
    Names(Vec<QMgrName>),
}

/// The handling of malformed names.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OnError {
    /// The message is undelivered.
    Fail,
    /// The message continues unchanged.
    Pass,
}

impl Default for RewriteOptions {
    fn default() -> Self {
        Self {
            separator: b'%',
            order: Order::QueueThenQMgr,
            prefix: String::new(),
            suffix: String::new(),
            prefix_if_missing: false,
            only_if_qmgr: OnlyIfQMgr::Gateway,
            strict: true,
            blank_fill: true,
            on_error: OnError::Fail,
        }
    }
}

impl RewriteOptions {
    /// Parses the options from a data string.
    pub fn from_data(data: &str) -> Result<Self, ExitError> {
        const NO_YES: [(&str, bool); 2] = [("no", false), ("yes", true)];
        const YES_NO: [(&str, bool); 2] = [("yes", true), ("no", false)];
        let mut options = DataOptions::parse(data)?;
        let parsed = Self {
            separator: options.take("sep").map_or(Ok(b'%'), |text| separator(&text))?,
            order: options.take_choice(
                "order",
                &[("queue-qmgr", Order::QueueThenQMgr), ("qmgr-queue", Order::QMgrThenQueue)],
            )?,
            prefix: affix(&mut options, "prefix")?,
            suffix: affix(&mut options, "suffix")?,
            prefix_if_missing: options.take_choice("prefix_if_missing", &NO_YES)?,
            only_if_qmgr: only_if_qmgr(options.take("only_if_qmgr").as_deref())?,
            strict: options.take_choice("strict", &YES_NO)?,
            blank_fill: options.take_choice("blank_fill", &YES_NO)?,
            on_error: options.take_choice("on_error", &[("fail", OnError::Fail), ("pass", OnError::Pass)])?,
        };
        options.finish(&[
            "sep",
            "order",
            "prefix",
            "suffix",
            "prefix_if_missing",
            "only_if_qmgr",
            "strict",
            "blank_fill",
            "on_error",
        ])?;
        Ok(parsed)
    }
}

/// `destination-rewrite`: lets an application address a device in the queue name.
///
/// A message for `ORDERS%DEV00042` at the gateway's queue manager name is delivered to queue `ORDERS` of
/// device `DEV00042`, so MQ needs only one definition for any number of devices. [`rewrite`] implements the
/// rule on raw bytes. The queue, separator and device together are limited to 48 characters.
///
/// The options of the data string, with the default value first:
///
/// | Option | Values | Meaning |
/// |---|---|---|
/// | `sep` | `%` or another name character | The separator; the name is split at its first occurrence. `.` and `_` are poor choices |
/// | `order` | `queue-qmgr`, `qmgr-queue` | Which part comes first |
/// | `prefix`, `suffix` | empty | Text added before and after the device part, so that applications can use shorter names |
/// | `prefix_if_missing` | `no`, `yes` | Do not add a prefix that is already present |
/// | `only_if_qmgr` | `gateway`, `none`, `NAME` or `NAME\|NAME` | The queue manager names to rewrite for: the gateway's, any, or those listed |
/// | `strict` | `yes`, `no` | Refuse parts that are not valid MQ names |
/// | `blank_fill` | `yes`, `no` | Pad names with blanks, or with zero bytes |
/// | `on_error` | `fail`, `pass` | For a malformed name: undelivered (2085 for the queue part, 2086 for the device part), or passed unchanged |
///
/// `ORDERS%/pumps` and `ORDERS%@pumps` address a whole class: both become queue `ORDERS` at `/pumps`.
///
/// `ORDERS%//DEV00042` is the form for JMS (see [`jms_safe_address`]). It names the device exactly, without
/// prefix or suffix.
///
/// A device's put is also rewritten, so that devices can address each other in the same way. This applies
/// only if the put names the gateway or no queue manager, regardless of `only_if_qmgr`. Queue names at other
/// queue managers are left alone.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct DestinationRewrite {
    options: RewriteOptions,
    /// The options for puts from devices.
    device_options: RewriteOptions,
}

impl DestinationRewrite {
    /// The exit's kind in the configuration.
    pub const KIND: &'static str = "destination-rewrite";

    /// Creates the exit with these options.
    pub fn new(options: RewriteOptions) -> Self {
        let device_options = RewriteOptions { only_if_qmgr: OnlyIfQMgr::Gateway, ..options.clone() };
        Self { options, device_options }
    }

    /// Creates the exit from its data string.
    pub fn from_data(data: &str) -> Result<Self, ExitError> {
        RewriteOptions::from_data(data).map(Self::new)
    }
}

#[async_trait]
impl ReceiveExit for DestinationRewrite {
    fn inline_bytes_max(&self) -> Option<usize> {
        Some(usize::MAX)
    }

    async fn receive(
        &self,
        cx: &mut ExitContext,
        message: &mut ExitMessage,
    ) -> Result<ExitResponse, ExitError> {
        // Data of another format may look like an MQXQH by chance.
        let is_transmission = message.descriptor().format == ExitMessage::transmission_format();
        if !is_transmission {
            return Ok(ExitResponse::Ok);
        }
        let options = match cx.direction() {
            Direction::FromMq => &self.options,
            Direction::FromDevice => &self.device_options,
        };
        // Split first, so that the header is copied only if it changes.
        match split(message.header_bytes(), options, cx.gateway_names()) {
            Ok(destination) => destination.write(message.header_bytes_mut()),
            Err(outcome) => {
                if let Some(reason) = error_reason(outcome)
                    && options.on_error == OnError::Fail
                {
                    return Ok(ExitResponse::SuppressFunction { reason, why: outcome.to_string() });
                }
            }
        }
        Ok(ExitResponse::Ok)
    }
}

/// Returns the reason code that MQOPEN would return for such a name, or `None` if the outcome is not an
/// error.
fn error_reason(outcome: Outcome) -> Option<Reason> {
    match outcome {
        Outcome::EmptyQueue | Outcome::BadName(Part::Queue) => Some(Reason::UNKNOWN_OBJECT_NAME),
        Outcome::EmptyQMgr | Outcome::NameTooLong | Outcome::BadName(Part::QMgr) => {
            Some(Reason::UNKNOWN_OBJECT_Q_MGR)
        }
        Outcome::Rewritten { .. }
        | Outcome::NoSeparator
        | Outcome::NotXqh
        | Outcome::NotAddressed
        | Outcome::TooShort => None,
    }
}

fn separator(text: &str) -> Result<u8, ExitError> {
    match text.as_bytes() {
        [byte] if is_name_byte(*byte) => Ok(*byte),
        _ => Err(ExitError::option(
            "sep",
            "must be one character that is valid in MQ names: A-Z a-z 0-9 . / _ %",
        )),
    }
}

fn affix(options: &mut DataOptions, option: &str) -> Result<String, ExitError> {
    let text = options.take(option).unwrap_or_default();
    if text.is_empty() {
        return Ok(text);
    }
    match QMgrName::new(&text) {
        Ok(_) => Ok(text),
        Err(error) => Err(ExitError::option(option, error.to_string())),
    }
}

fn only_if_qmgr(text: Option<&str>) -> Result<OnlyIfQMgr, ExitError> {
    match text {
        None | Some("gateway") => Ok(OnlyIfQMgr::Gateway),
        Some("none") => Ok(OnlyIfQMgr::Any),
        Some(names) => names
            .split('|')
            .map(QMgrName::new)
            .collect::<Result<_, _>>()
            .map(OnlyIfQMgr::Names)
            .map_err(|error| ExitError::option("only_if_qmgr", error.to_string())),
    }
}
