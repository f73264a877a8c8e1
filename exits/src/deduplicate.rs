//! The `deduplicate` exit. It uses only this crate's public API, so it can be copied and adapted.

use std::time::Duration;

use blake2::{Blake2b256, Digest};
use mq_wire::{MessageFlags, Mqmd, Mqmde};

use crate::prelude::*;
use crate::{DataOptions, short_key};

const RETENTION_S_DEFAULT: u64 = 86_400;
const RETENTION_S_MAX: u64 = 3_650 * 86_400;
/// The length of each of the two digests in a value that 0.1.14 has stored.
const MARK_BYTES: usize = 3;

/// `deduplicate`: discards a message if an accepted one has had the same key.
///
/// | Option | Values |
/// |---|---|
/// | `key` | `property:NAME`; required |
/// | `retention` | How long a key is remembered, such as `90m` or `7d`; default `24h` |
/// | `per` | `total` (the default), `device` (each device has its own keys) |
/// | `on_missing` | `pass` (the default), `fail` (a message without the key is refused) |
///
/// The two directions have separate keys.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Deduplicate {
    property: String,
    retention: Duration,
    per_device: bool,
    requires_key: bool,
}

impl Deduplicate {
    /// The exit's kind in the configuration.
    pub const KIND: &'static str = "deduplicate";

    /// Creates the exit from its data string.
    pub fn from_data(data: &str) -> ExitResult<Self> {
        let mut options = DataOptions::parse(data)?;
        let key = options.take("key").unwrap_or_default();
        let property = match key.strip_prefix("property:") {
            Some(name) if !name.is_empty() && !name.contains([' ', '"', '\'', '*', '|']) => name,
            _ => return Err(ExitError::option("key", "is required, and must be property:NAME")),
        };
        let retention_s = options.take_amount("retention", "seconds", 1, RETENTION_S_MAX).map_err(|_| {
            ExitError::option("retention", "must be a time from 1s to 3650d, such as 90m or 7d")
        })?;
        let exit = Self {
            property: property.to_owned(),
            retention: Duration::from_secs(retention_s.unwrap_or(RETENTION_S_DEFAULT)),
            per_device: options.take_choice("per", &[("total", false), ("device", true)])?,
            requires_key: options.take_choice("on_missing", &[("pass", false), ("fail", true)])?,
        };
        options.finish(&["key", "retention", "per", "on_missing"])?;
        Ok(exit)
    }

    /// Returns the name of the property that holds the key.
    pub fn property(&self) -> &str {
        &self.property
    }

    /// Returns the value that identifies a message, unless it has none.
    fn value(&self, message: &ExitMessage) -> ExitResult<Option<String>> {
        let value = match message.jms_property(&self.property)? {
            None | Some(PropertyValue::Null) => String::new(),
            Some(value) => value.to_string(),
        };
        Ok(Some(value).filter(|value| !value.is_empty()))
    }

    /// Gives a group's member without the property a value that names the first member, so that a repeat is discarded as a whole.
    fn value_in_group(
        &self,
        cx: &mut ExitContext,
        message: &ExitMessage,
        member: &Mqmde,
        own: Option<String>,
    ) -> ExitResult<Option<String>> {
        let key = format!("g{}", self.state_key(cx, message, &member.group_id.to_string(), 1)?);
        if member.msg_seq_number > 1 {
            return Ok(match own {
                None => cx.state().get(&key)?.and_then(|first| String::from_utf8(first.into()).ok()),
                own => own,
            });
        }

        let has_later_members = member.msg_flags.contains(MessageFlags::MSG_IN_GROUP)
            && !member.msg_flags.contains(MessageFlags::LAST_MSG_IN_GROUP);
        match &own {
            Some(value) if has_later_members => {
                // Unlike the value, its key has a bounded length.
                let first = self.state_key(cx, message, value, 1)?;
                cx.state().set(&key, first, self.retention)?;
            }
            // An application can use a GroupId again.
            _ if cx.state().get(&key)?.is_some() => cx.state().remove(&key)?,
            _ => {}
        }
        Ok(own)
    }

    /// Returns the key in the state: `m:` from MQ or `d:` from a device, any device's name, and the property's value. A later
    /// member of a message group has its `number` after the letter.
    fn state_key(
        &self,
        cx: &ExitContext,
        message: &ExitMessage,
        value: &str,
        number: i32,
    ) -> ExitResult<String> {
        let kind = key_kind(cx, number);
        Ok(short_key(match (self.per_device, cx.direction()) {
            (false, _) => format!("{kind}:{value}"),
            (true, Direction::FromMq) => format!("{kind}:{}:{value}", device_address(cx, message)?),
            (true, _) => format!("{kind}:{}:{value}", cx.source()),
        }))
    }
}

fn key_kind(cx: &ExitContext, number: i32) -> String {
    let letter = if cx.direction() == Direction::FromMq { 'm' } else { 'd' };
    if number > 1 { format!("{letter}{number}") } else { letter.to_string() }
}

/// Returns the device of a message from MQ. Before `destination-rewrite`, that is `QUEUE%DEVICE`.
fn device_address(cx: &ExitContext, message: &ExitMessage) -> ExitResult<String> {
    let is_rewritten = !cx.gateway_names().contains(&message.xqh()?.remote_q_mgr_name);
    if is_rewritten { message.device() } else { message.queue() }
}

/// Returns whether a message is the retry of a dead letter that 0.1.14 has made, which has no record. That version stored a digest
/// of the MsgId and put time, which a retry keeps, and one of the stable id, which it changes.
fn is_retry_of_old_letter(stored: &[u8], cx: &ExitContext, md: &Mqmd) -> bool {
    let put = Blake2b256::digest([&md.msg_id.0[..], md.put_date.trimmed(), md.put_time.trimmed()].concat());
    stored
        .strip_prefix(&put[..MARK_BYTES])
        .is_some_and(|id| *id != Blake2b256::digest(cx.stable_id())[..MARK_BYTES])
}

fn is_old_value(stored: &[u8]) -> bool {
    stored.len() <= 2 * MARK_BYTES
}

#[async_trait]
impl ReceiveExit for Deduplicate {
    async fn receive(&self, cx: &mut ExitContext, message: &mut ExitMessage) -> ExitResult {
        let name = &self.property;
        let part = message.extension().filter(|part| part.msg_flags.is_partial());
        // Only the first segment has the property, and discarding that would leave the device with the others.
        let is_segment = part.as_ref().is_some_and(|part| {
            part.offset > 0
                || part.msg_flags.contains(MessageFlags::SEGMENT)
                    && !part.msg_flags.contains(MessageFlags::LAST_SEGMENT)
        });
        if is_segment {
            return Ok(ExitResponse::Ok);
        }
        let mut value = self.value(message)?;
        if let Some(member) = &part
            && (value.is_some() || !self.requires_key)
        {
            value = self.value_in_group(cx, message, member, value)?;
        }
        let Some(value) = value else {
            return Ok(match self.requires_key {
                true => ExitResponse::suppress(format!("the message has no property {name}")),
                false => ExitResponse::Ok,
            });
        };

        let mut number = 1;
        let mut key = self.state_key(cx, message, &value, number)?;
        let old = match cx.state().get(&key)? {
            Some(stored) if is_old_value(&stored) && cx.has_old_keys_for(name)? => Some(stored),
            _ => None,
        };
        match old {
            Some(old) if is_retry_of_old_letter(&old, cx, &message.xqh()?.msg_desc) => {
                return Ok(ExitResponse::Ok);
            }
            None if let Some(member) = part => {
                number = member.msg_seq_number;
                key = self.state_key(cx, message, &value, number)?;
            }
            _ => {}
        }
        if let Some(owner) = cx.claim(message, name, &key, self.retention)? {
            return Ok(ExitResponse::discard(format!(
                "an earlier message has had the same {name} ({owner})"
            )));
        }
        if self.per_device && cx.direction() == Direction::FromMq {
            let start = format!("{}:{}", key_kind(cx, number), device_address(cx, message)?);
            cx.bind_claim_to_device(start, format!(":{value}"));
        }
        Ok(ExitResponse::Ok)
    }
}

#[cfg(test)]
mod tests {
    use mq_wire::{MsgId, Reason};

    use super::*;
    use crate::testing::{Harness, TestMessage};

    fn order(device: &str, key: &str) -> TestMessage {
        TestMessage::to("Q", device).property("order", key)
    }

    fn harness(options: &str) -> Harness<Deduplicate> {
        Harness::new(Deduplicate::from_data(&format!("key=property:order {options}")).unwrap())
    }

    async fn passes(harness: &mut Harness<Deduplicate>, mut message: ExitMessage) -> bool {
        harness.run(&mut message).await.unwrap() == ExitResponse::Ok
    }

    #[tokio::test]
    async fn second_message_is_discarded_if_its_key_is_equal() {
        let long = |last: char| format!("{}{last}", "x".repeat(300));
        let unrewritten = |queue| TestMessage::to(queue, "GATE1").property("order", "7");
        for (options, first, second, expected) in [
            ("", order("DEV1", "7"), order("DEV2", "7"), false),
            ("", order("DEV1", "7"), order("DEV1", "8"), true),
            ("", order("DEV1", "7").dry_run(), order("DEV1", "7"), true),
            ("", order("DEV1", "7"), order("QM1", "7").from_device("DEV1"), true),
            ("", order("DEV1", ""), order("DEV1", ""), true),
            ("", order("DEV1", &long('a')), order("DEV1", &long('a')), false),
            ("", order("DEV1", &long('a')), order("DEV1", &long('b')), true),
            ("on_missing=fail", order("DEV1", "7"), TestMessage::to("Q", "DEV1"), false),
            ("per=device", order("DEV1", "7"), order("DEV2", "7"), true),
            ("per=device", unrewritten("Q%DEV1"), unrewritten("Q%DEV2"), true),
            (
                "per=device",
                order("QM1", "7").from_device("DEV1"),
                order("QM1", "7").from_device("DEV2"),
                true,
            ),
            (
                "per=device",
                order("QM1", "7").from_device("DEV1"),
                order("QM2", "7").from_device("DEV1"),
                false,
            ),
        ] {
            let mut harness = harness(options);
            let case = format!("{options} {first:?} {second:?}");
            assert!(passes(&mut harness, first.build()).await, "{case}");
            assert_eq!(passes(&mut harness, second.build()).await, expected, "{case}");
        }
    }

    #[tokio::test]
    async fn correlation_id_is_a_key_unless_it_may_be_truncated() {
        let mut harness = Harness::new(Deduplicate::from_data("key=property:JMSCorrelationID").unwrap());
        for (length, expected) in [(23, true), (23, false), (24, true), (24, true), (0, true), (0, true)] {
            let message = TestMessage::to("Q", "DEV1").descriptor(|md| md.correl_id.0[..length].fill(b'a'));
            assert_eq!(passes(&mut harness, message.build()).await, expected, "{length}");
        }
    }

    #[tokio::test]
    async fn jms_names_are_keys() {
        for (name, property) in
            [("JMSType", "mcd.Type"), ("JMSXGroupID", "jms.Gid"), ("JMSCorrelationID", "jms.Cid")]
        {
            let mut harness = Harness::new(Deduplicate::from_data(&format!("key=property:{name}")).unwrap());
            for expected in [true, false] {
                let message = TestMessage::to("Q", "DEV1").property(property, "7");
                assert_eq!(passes(&mut harness, message.build()).await, expected, "{name}");
            }
        }
    }

    #[tokio::test]
    async fn duplicates_do_not_extend_the_retention() {
        let mut harness = harness("retention=10m");
        for (minutes, expected) in [(0, true), (9, false), (1, true), (1, false)] {
            harness.advance(Duration::from_secs(minutes * 60));
            assert_eq!(passes(&mut harness, order("DEV1", "7").build()).await, expected);
        }
    }

    #[tokio::test]
    async fn repeat_is_discarded_whatever_its_ids() {
        let mut harness = harness("");
        for (own_id, transmission_id, expected) in
            [(1, 11, true), (1, 11, false), (2, 12, false), (1, 13, false)]
        {
            let mut message = order("DEV1", "7").descriptor(|md| md.msg_id = MsgId([own_id; 24])).build();
            message.descriptor_mut().msg_id = MsgId([transmission_id; 24]);
            assert_eq!(passes(&mut harness, message).await, expected, "{own_id} {transmission_id}");
        }
    }

    #[tokio::test]
    async fn letter_from_an_older_member_is_no_duplicate_of_itself() {
        let mut harness = harness("");
        let with_id = |id| order("DEV1", "7").descriptor(|md| md.msg_id = MsgId([id; 24])).build();
        assert!(passes(&mut harness, with_id(1)).await);
        for (id, is_from_source, expected) in [(2, false, false), (1, true, false), (1, false, true)] {
            let mut letter = with_id(id);
            let trail = if is_from_source { letter.trail_for_letter() } else { crate::Trail::default() };
            letter.set_retry(trail, Reason::Q_FULL);
            assert_eq!(passes(&mut harness, letter).await, expected, "{id} {is_from_source}");
        }
    }

    #[test]
    fn key_counts_in_its_term_and_one_from_before_the_first_in_all() {
        for (claimed_in, term, expected) in [(0, 0, true), (0, 2, true), (1, 1, true), (1, 2, false)] {
            let mut value = crate::Claim::default().value(MsgId::NONE, Some("DEV1"));
            value.term = claimed_in;
            assert_eq!(crate::ClaimValue::decode(&value.encode()).unwrap().counts_in(term), expected);
        }
    }

    #[test]
    fn errors_name_the_option() {
        for (data, option) in [
            ("", "key"),
            ("key=order", "key"),
            ("key=property:a retention=0", "retention"),
            ("key=property:a retention=soon", "retention"),
            ("key=property:a ttl=5", "ttl"),
        ] {
            let error = Deduplicate::from_data(data).unwrap_err().to_string();
            assert!(error.starts_with(&format!("option {option} ")), "{error}");
        }
    }
}
