//! The `access-list` exit.

use async_trait::async_trait;
use mq_wire::Reason;

use crate::options::PatternError;
use crate::{DataOptions, Direction, ExitContext, ExitError, ExitMessage, ExitResponse, ReceiveExit};

/// `access-list`: restricts who may send to whom.
///
/// Each option is a list of names separated by `|`. In a name, `*` matches any characters. An entry that no
/// name can match is an error.
///
/// | Option | Checks |
/// |---|---|
/// | `allow_queues`, `deny_queues` | RemoteQName, after any changes by earlier exits |
/// | `allow_devices`, `deny_devices` | RemoteQMgrName; for a device's put, the sending device |
/// | `allow_users`, `deny_users` | UserIdentifier in the message's own descriptor |
///
/// A name is refused if it is on a `deny` list, or if an `allow` list exists and does not contain it. Refused
/// messages are undelivered with reason 2035 (MQRC_NOT_AUTHORIZED). The user is the sender as reported by the
/// queue manager.
///
/// In a gateway's chain, the device lists apply to each member's copy of a group message. The group's own address
/// is checked only against `deny_devices`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AccessList {
    queues: AllowDenyLists,
    devices: AllowDenyLists,
    users: AllowDenyLists,
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct AllowDenyLists {
    allow: Option<Vec<String>>,
    deny: Vec<String>,
}

impl AccessList {
    /// The exit's kind in the configuration.
    pub const KIND: &'static str = "access-list";

    /// Creates the exit from its data string.
    pub fn from_data(data: &str) -> Result<Self, ExitError> {
        let mut options = DataOptions::parse(data)?;
        let mut lists = |kind: &str, check| {
            let mut list = |verb: &str| options.take_patterns(&format!("{verb}_{kind}"), check);
            Ok::<_, ExitError>(AllowDenyLists {
                allow: list("allow")?,
                deny: list("deny")?.unwrap_or_default(),
            })
        };
        let list = Self {
            queues: lists("queues", name_pattern)?,
            // Device ids may use `-` or `:` where the MQ name has `_`.
            devices: lists("devices", |pattern| name_pattern(&pattern.replace(['-', ':'], "_")))?,
            users: lists("users", user_pattern)?,
        };
        options.finish(&[
            "allow_queues",
            "deny_queues",
            "allow_devices",
            "deny_devices",
            "allow_users",
            "deny_users",
        ])?;
        Ok(list)
    }
}

impl AllowDenyLists {
    fn allows(&self, name: &str) -> bool {
        !self.denies(name) && self.allow.as_deref().is_none_or(|allow| is_listed(allow, name))
    }

    fn denies(&self, name: &str) -> bool {
        is_listed(&self.deny, name)
    }
}

fn is_listed(patterns: &[String], name: &str) -> bool {
    patterns.iter().any(|pattern| matches(pattern, name.trim_end()))
}

/// Validates a pattern for queue, queue manager or device names.
pub(crate) fn name_pattern(pattern: &str) -> Result<String, PatternError> {
    let fixed = pattern.replace('*', "");
    let valid = !pattern.is_empty() && fixed.len() <= 48 && fixed.bytes().all(mq_wire::is_name_byte);
    valid.then(|| pattern.to_owned()).ok_or(PatternError::Name)
}

/// Validates a pattern for user ids. An empty pattern matches messages without a user.
fn user_pattern(pattern: &str) -> Result<String, PatternError> {
    let valid = pattern.replace('*', "").len() <= 12
        && !pattern.starts_with('\'')
        && pattern.bytes().all(|byte| byte.is_ascii_graphic() && !b"\",;?[]".contains(&byte));
    valid.then(|| pattern.to_owned()).ok_or(PatternError::User)
}

/// Returns whether `name` matches `pattern`, in which `*` matches any characters.
pub(crate) fn matches(pattern: &str, name: &str) -> bool {
    let pattern =
        wildcard::WildcardBuilder::new(pattern.as_bytes()).without_escape().without_one_metasymbol().build();
    pattern.is_ok_and(|pattern| pattern.is_match(name.as_bytes()))
}

#[async_trait]
impl ReceiveExit for AccessList {
    fn receives_copies(&self) -> bool {
        self.devices.allow.is_some() || !self.devices.deny.is_empty()
    }

    fn checks_every_attempt(&self) -> bool {
        true
    }

    fn is_restriction(&self) -> bool {
        true
    }

    fn inline_bytes_max(&self) -> Option<usize> {
        Some(usize::MAX)
    }

    async fn receive(
        &self,
        cx: &mut ExitContext,
        message: &mut ExitMessage,
    ) -> Result<ExitResponse, ExitError> {
        let queue = message.queue()?;
        let user = message.xqh()?.msg_desc.user_identifier.text();
        let device = match cx.direction() {
            Direction::FromMq => message.device()?,
            Direction::FromDevice => cx.source().to_owned(),
        };
        let allows_device = if cx.copies_follow(message) {
            !self.devices.denies(&device)
        } else {
            self.devices.allows(&device)
        };
        // The original's queue and user have passed, and later exits may have changed them since.
        let original_passed = cx.is_copy() && !cx.selects_classes;
        let checks = [
            ("queue", &queue, original_passed || self.queues.allows(&queue)),
            ("device", &device, allows_device),
            ("user", &user, original_passed || self.users.allows(&user)),
        ];
        for (kind, name, is_allowed) in checks {
            if !is_allowed {
                let why = format!("{kind} {name} is not allowed");
                return Ok(ExitResponse::SuppressFunction { reason: Reason::NOT_AUTHORIZED, why });
            }
        }
        Ok(ExitResponse::Ok)
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn trims_entries_and_rejects_unmatchable_ones() {
        let parse = AccessList::from_data;
        assert_eq!(parse("deny_devices='A-1 | B*'").unwrap(), parse("deny_devices=A_1|B*").unwrap());
        for data in [
            "deny_queues=\"A,B\"",
            "deny_queues=A;B",
            "deny_queues=A?",
            "deny_queues=",
            "deny_queues=“A”",
            "deny_users=thirteen.long",
        ] {
            assert!(parse(data).unwrap_err().to_string().contains("can never match"), "{data}");
        }
    }

    use mq_wire::Chars;

    use super::*;
    use crate::testing::{Harness, TestMessage};

    async fn is_allowed(data: &str, queue: &str, device: &str, user: &str) -> bool {
        let mut harness = Harness::new(AccessList::from_data(data).unwrap());
        let message =
            TestMessage::to(queue, device).descriptor(|md| md.user_identifier = Chars::truncated(user));
        harness.run(&mut message.build()).await.unwrap() == ExitResponse::Ok
    }

    #[tokio::test]
    async fn refuses_denied_and_unlisted_names() {
        assert!(is_allowed("", "Q", "DEV1", "joe").await);
        assert!(!is_allowed("deny_queues=ADMIN*|SYSTEM*", "ADMIN.Q", "DEV1", "joe").await);
        assert!(is_allowed("deny_queues=ADMIN*|SYSTEM*", "Q.ADMIN", "DEV1", "joe").await);
        assert!(is_allowed("allow_devices=DEV*|PUMP7", "Q", "PUMP7", "joe").await);
        assert!(!is_allowed("allow_devices=DEV*|PUMP7", "Q", "PUMP77", "joe").await);
        assert!(!is_allowed("allow_devices=* deny_devices=DEV1", "Q", "DEV1", "joe").await);
        assert!(!is_allowed("allow_users=app*", "Q", "DEV1", "joe").await);
    }

    #[tokio::test]
    async fn group_must_be_listed_where_no_copies_are_checked() {
        assert!(!is_allowed("allow_devices=DEV*", "Q", "/all", "joe").await);
        assert!(is_allowed("allow_devices=DEV*|/all", "Q", "/all", "joe").await);
    }

    #[tokio::test]
    async fn device_put_is_checked_by_sender() {
        let mut harness = Harness::new(AccessList::from_data("deny_devices=DEV1").unwrap());
        let mut message = TestMessage::to("Q", "QM1").from_device("DEV1").build();
        assert_ne!(harness.run(&mut message).await.unwrap(), ExitResponse::Ok);
    }

    #[test]
    fn wildcard_matches_any_characters() {
        for (pattern, name, valid) in
            [("A*C", "ABBC", true), ("A*C", "AC", true), ("A*C", "A", false), ("*", "", true)]
        {
            assert_eq!(matches(pattern, name), valid, "{pattern} {name}");
        }
    }
}
