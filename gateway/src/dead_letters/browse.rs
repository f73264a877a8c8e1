//! Lists and decodes the messages on a dead-letter queue without removing them.

use mq_client::{ClientError, Connection, GetResult};
use mq_wire::{GetOptions, MatchOptions, Mqgmo, Mqmd, Mqod, MsgId, OpenOptions, QName};

use super::handler::{describe_reason, format_put_time, suggested_fix};
use super::rule::{HEADER_BYTES_MAX, ParsedDeadLetter};
use crate::message_dump::{Message, text};
use crate::schema::{DeadLetter, DeadLetterContent, Page};

/// The maximum number of bytes of a dead letter that are read for display.
const CONTENT_BYTES_MAX: u32 = 64 << 10;

/// A browse cursor on a dead-letter queue.
#[derive(Debug)]
pub(crate) struct Browser {
    connection: Connection,
    handle: i32,
}

impl Browser {
    pub(crate) async fn open(mut connection: Connection, queue: QName) -> Result<Self, ClientError> {
        let od = Mqod { object_name: queue.into(), ..Mqod::default() };
        let handle = connection.open(od, OpenOptions::BROWSE | OpenOptions::FAIL_IF_QUIESCING).await?.handle;
        Ok(Self { connection, handle })
    }

    /// Returns up to `limit` dead letters after the first `skip`.
    pub(crate) async fn page(&mut self, skip: usize, limit: usize) -> Result<Page<DeadLetter>, ClientError> {
        let (mut items, mut position) = (Vec::new(), 0);
        while let Some(browsed) = self.next(MsgId::NONE, HEADER_BYTES_MAX).await? {
            if items.len() == limit {
                return Ok(Page { items, next: Some(position.to_string()) });
            }
            if position >= skip {
                items.push(summary(&browsed));
            }
            position += 1;
        }
        Ok(Page { items, next: None })
    }

    /// Returns the first dead letter with this message id.
    pub(crate) async fn find(&mut self, id: MsgId) -> Result<Option<DeadLetterContent>, ClientError> {
        // Compare the id again, because an all-zero id matches every message in an MQGET.
        while let Some(browsed) = self.next(id, CONTENT_BYTES_MAX).await? {
            if browsed.md.msg_id == id {
                let (message, mut decoded) = (Message::from_get_result(1, &browsed, None), Vec::new());
                // Writing to a vector cannot fail.
                let _ = text::print(&message, &mut decoded);
                let decoded = String::from_utf8_lossy(&decoded).into_owned();
                return Ok(Some(DeadLetterContent {
                    letter: summary(&browsed),
                    text: message.text(),
                    decoded,
                }));
            }
        }
        Ok(None)
    }

    pub(crate) async fn close(self) -> Result<(), ClientError> {
        self.connection.disconnect().await
    }

    async fn next(&mut self, msg_id: MsgId, bytes_max: u32) -> Result<Option<GetResult>, ClientError> {
        let options =
            GetOptions::BROWSE_NEXT | GetOptions::ACCEPT_TRUNCATED_MSG | GetOptions::PROPERTIES_FORCE_MQRFH2;
        let gmo = Mqgmo { version: 2, options, match_options: MatchOptions::MSG_ID, ..Mqgmo::default() };
        self.connection.get(self.handle, Mqmd { version: 2, msg_id, ..Mqmd::default() }, gmo, bytes_max).await
    }
}

fn summary(browsed: &GetResult) -> DeadLetter {
    let plain = DeadLetter {
        message_id: browsed.md.msg_id.to_string(),
        bytes: browsed.total_length,
        ..DeadLetter::default()
    };
    let Some(ParsedDeadLetter { header, explanation, .. }) =
        ParsedDeadLetter::parse(browsed.md.clone(), browsed.data.clone())
    else {
        return plain;
    };
    let (reason_name, meaning) = describe_reason(header.reason);
    DeadLetter {
        reason: Some(header.reason.0),
        reason_name,
        meaning,
        explanation,
        remedy: suggested_fix(header.reason),
        queue: header.dest_q_name.to_string(),
        q_mgr: header.dest_q_mgr_name.to_string(),
        since: format_put_time(Some(&(header.put_date.text(), header.put_time.text()))),
        ..plain
    }
}
