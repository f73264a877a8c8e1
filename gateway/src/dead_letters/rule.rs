//! Dead letters, and the rules that act on them.

use std::fmt;

use bytes::Bytes;
use mq_wire::{
    Coding, DataDescription, FormatName, GatewayHeader, Mqdlh, Mqmd, Mqod, QMgrName, QName, Reader,
    parse_properties,
};
use mqe_exits::Trail;

use super::pattern::{Field, Pattern};
use crate::core::{EXPLANATION_PROPERTY, LetterRecord, has_only_optional_record, without_record};

/// The number of bytes to read for a dead letter's header and its explanation.
pub(super) const HEADER_BYTES_MAX: u32 = 4_096;

/// A message with a dead-letter header.
#[derive(Debug, Clone)]
pub(crate) struct ParsedDeadLetter {
    pub(super) md: Mqmd,
    pub(crate) header: Mqdlh,
    /// The message data, including the dead-letter header.
    pub(super) data: Bytes,
    /// The offset of the data after the dead-letter header.
    header_end: usize,
    /// The explanation of the exit that refused the message.
    pub(crate) explanation: Option<String>,
}

impl ParsedDeadLetter {
    /// Parses the dead-letter header. Returns `None` if the message has no valid one.
    pub(crate) fn parse(md: Mqmd, data: Bytes) -> Option<Self> {
        if md.format != FormatName::DEAD_LETTER_HEADER {
            return None;
        }
        let mut reader = Reader::new(&data, Coding::detect(md.encoding, md.ccsid, &data));
        let header = Mqdlh::decode(&mut reader).ok()?;
        let header_end = reader.position();
        let explanation = parse_properties(described_by(&header), reader.rest())
            .get(EXPLANATION_PROPERTY)
            .map(ToString::to_string);
        Some(Self { md, header, data, header_end, explanation })
    }

    /// Returns the text of one of the message's properties.
    pub(crate) fn property(&self, name: &str) -> Option<String> {
        parse_properties(described_by(&self.header), &self.data[self.header_end..])
            .get(name)
            .map(ToString::to_string)
    }

    /// Returns the message as it was before it was dead-lettered.
    pub(crate) fn original(&self) -> (Mqmd, Bytes) {
        let (md, data) = self.with_record();
        without_record(md, data)
    }

    /// Like [`Self::original`], with the properties that tell the gateway which exits the message has passed.
    pub(crate) fn with_record(&self) -> (Mqmd, Bytes) {
        let mut md = self.md.clone();
        described_by(&self.header).apply_to(&mut md);
        (md, self.data.slice(self.header_end..))
    }

    /// Returns the trail in the letter's record, without verifying it.
    pub(crate) fn trail(&self) -> Option<Trail> {
        LetterRecord::read(described_by(&self.header), &self.data[self.header_end..])
            .map(|record| record.trail)
    }

    pub(super) fn text(&self, field: Field) -> Option<String> {
        Some(match field {
            Field::ApplIdentityData => self.md.appl_identity_data.text(),
            Field::ApplName => self.md.put_appl_name.text(),
            Field::DestQName => self.header.dest_q_name.0.text(),
            Field::DestQMgrName => self.header.dest_q_mgr_name.0.text(),
            Field::Format => self.original().0.format.text(),
            Field::ReplyToQ => self.md.reply_to_q.0.text(),
            Field::ReplyToQMgr => self.md.reply_to_q_mgr.0.text(),
            Field::UserIdentifier => self.md.user_identifier.text(),
            _ => return None,
        })
    }

    pub(super) fn number(&self, field: Field) -> Option<i32> {
        Some(match field {
            Field::ApplType => self.md.put_appl_type.0,
            Field::Feedback => self.md.feedback.0,
            Field::MsgType => self.md.msg_type.0,
            Field::Persistence => self.md.persistence.0,
            Field::Reason => self.header.reason.0,
            _ => return None,
        })
    }
}

fn described_by(header: &Mqdlh) -> DataDescription {
    DataDescription { format: header.format, encoding: header.encoding, ccsid: header.ccsid }
}

/// The value of FWDQ or FWDQM.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Target<T> {
    Named(T),
    /// `&DESTQ`, `&DESTQM`
    Destination,
    /// `&REPLYQ`, `&REPLYQM`
    Reply,
}

impl<T> Target<T> {
    fn resolve(self, destination: T, reply: T) -> T {
        match self {
            Self::Named(name) => name,
            Self::Destination => destination,
            Self::Reply => reply,
        }
    }
}

/// A rule's ACTION.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Action {
    Discard,
    Ignore,
    /// Puts the message to its original destination.
    Retry,
    Forward {
        queue: Target<QName>,
        /// Blank means the connected queue manager.
        q_mgr: Target<QMgrName>,
        /// Whether the dead-letter header is kept.
        header: bool,
    },
}

/// A rule of the table: its patterns, and the action for matching dead letters.
#[derive(Debug, Clone)]
pub(super) struct Rule {
    pub(super) line: u32,
    pub(super) patterns: Vec<(Field, Pattern)>,
    pub(super) action: Action,
    /// The maximum number of attempts for each message.
    pub(super) tries: u32,
    /// Whether to put with the authority of the user who put the original message: PUTAUT(CTX).
    pub(super) as_user: bool,
}

/// A message to put, and its destination.
#[derive(Debug, PartialEq)]
pub(super) struct Put {
    pub(super) queue: QName,
    pub(super) q_mgr: QMgrName,
    pub(super) md: Mqmd,
    pub(super) data: Bytes,
}

impl Put {
    /// Returns a shorter form of the message, if it has a record that it does not need.
    pub(super) fn without_optional_record(&self) -> Option<(Mqmd, Bytes)> {
        let description = DataDescription::from_md(&self.md);
        if let Some(header) = GatewayHeader::find(description, &self.data) {
            return has_only_optional_record(&header).then(|| (self.md.clone(), header.remove()));
        }
        let record = LetterRecord::read(description, &self.data)?;
        record.is_optional().then(|| without_record(self.md.clone(), self.data.clone()))
    }

    /// Returns the object descriptor to open. With `as_user`, the message's user is the alternate user.
    pub(super) fn descriptor(&self, as_user: bool) -> Mqod {
        let mut od =
            Mqod { object_name: self.queue.into(), object_q_mgr_name: self.q_mgr, ..Mqod::default() };
        if as_user {
            od.alternate_user_id = self.md.user_identifier;
        }
        od
    }
}

/// The error for a dead letter in which the queue name that a rule refers to is blank.
#[derive(Debug, thiserror::Error)]
#[error("the message does not specify that queue")]
pub(super) struct MissingQueue;

impl Rule {
    pub(super) fn matches(&self, letter: &ParsedDeadLetter) -> bool {
        self.patterns.iter().all(|(field, pattern)| pattern.matches(*field, letter))
    }

    /// Returns the put that this rule makes for a dead letter, or `None` if the rule discards or ignores it.
    pub(super) fn put(
        &self,
        letter: &ParsedDeadLetter,
        own_q_mgr: QMgrName,
    ) -> Result<Option<Put>, MissingQueue> {
        // The record stays only in a message that may be on its way to the gateway.
        let is_local = [QMgrName::BLANK, own_q_mgr].contains(&letter.header.dest_q_mgr_name);
        let needs_record = letter.trail().is_some_and(|trail| match self.action {
            Action::Retry => !is_local || trail.is_unfinished_put(),
            _ => trail.is_essential() || trail.is_changed(),
        });
        let original = || if needs_record { letter.with_record() } else { letter.original() };
        let (queue, q_mgr, (md, data)) = match &self.action {
            Action::Discard | Action::Ignore => return Ok(None),
            Action::Retry => (letter.header.dest_q_name, letter.header.dest_q_mgr_name, original()),
            Action::Forward { queue, q_mgr, header } => {
                let queue = queue.resolve(letter.header.dest_q_name, letter.md.reply_to_q);
                let q_mgr = q_mgr.resolve(letter.header.dest_q_mgr_name, letter.md.reply_to_q_mgr);
                let unchanged = || (letter.md.clone(), letter.data.clone());
                (queue, q_mgr, if *header { unchanged() } else { original() })
            }
        };
        if queue.0.trimmed().is_empty() {
            return Err(MissingQueue);
        }
        Ok(Some(Put { queue, q_mgr, md, data }))
    }
}

impl fmt::Display for Action {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Discard => f.write_str("discarded"),
            Self::Ignore => f.write_str("ignored"),
            Self::Retry => f.write_str("put to its original destination"),
            Self::Forward { queue: Target::Named(queue), .. } => write!(f, "forwarded to {queue}"),
            Self::Forward { queue: Target::Destination, .. } => {
                f.write_str("forwarded to a queue with its destination's name")
            }
            Self::Forward { queue: Target::Reply, .. } => f.write_str("forwarded to its reply-to queue"),
        }
    }
}
