//! Browses a queue of the embedded queue manager, in short steps and without locking its messages.

use base64::prelude::{BASE64_STANDARD, Engine};
use bytes::Bytes;
use jiff::civil::DateTime;
use jiff::tz::Offset;
use mq_wire::{Coding, Mqmd, QMgrName, QName, Reader, Reason};
use qmgr::{QueuePosition, RouteOutcome};
use schemars::JsonSchema;
use serde::Deserialize;
use serde_json::json;
use tokio::sync::oneshot;

use super::backend::Backend;
use super::routes::Context;
use super::submitter::parse_queue;
use crate::admin::ApiBuilder;
use crate::clock;
use crate::core::{CoreHandle, LockedBody, QueueEntry, Stopped, read_shareable};
use crate::message_dump::{Message, text};
use crate::schema::{CountedPage, OffsetQuery, Problem, QueueMessage, WithContent, pattern};

const STEP_MESSAGES_MAX: usize = 1_000;
/// The maximum number of data bytes that are decoded for display.
const SHOWN_BYTES_MAX: usize = 64 << 10;

pub(super) fn routes(api: &mut ApiBuilder<Backend>) {
    api.get("/queues/{queue}/messages", "queue-messages", "List the messages on a queue", list);
    api.get(
        "/queues/{queue}/messages/{entry}",
        "queue-message",
        "Get a queued message and its content",
        show,
    );
}

/// Iterates over the messages on a queue, in delivery order.
pub(super) struct QueueCursor {
    pub(super) core: CoreHandle,
    pub(super) queue: QName,
    /// The position of the last message that was returned.
    pub(super) after: Option<QueuePosition>,
    step: std::vec::IntoIter<QueuedMessage>,
    is_last_step: bool,
}

impl QueueCursor {
    /// Starts at the head of a local queue, or of an alias's target.
    pub(super) async fn open(backend: &Backend, name: QName) -> Result<Self, Problem> {
        let core = backend.core.live_connection().await?;
        let queue = match core
            .query(move |core| core.queue_manager.explain_route(name, QMgrName::BLANK).outcome)
            .await?
        {
            RouteOutcome::Local { queue } => queue,
            _ => name,
        };
        Ok(Self { core, queue, after: None, step: Vec::new().into_iter(), is_last_step: false })
    }

    pub(super) async fn next(&mut self) -> Result<Option<QueuedMessage>, Problem> {
        if self.step.len() == 0 && !self.is_last_step {
            self.step = self.fetch().await?.into_iter();
            self.is_last_step = self.step.len() < STEP_MESSAGES_MAX;
        }
        Ok(self.step.next().inspect(|message| self.after = Some(message.entry.position)))
    }

    async fn fetch(&self) -> Result<Vec<QueuedMessage>, Problem> {
        let (queue, after, (sender, bodies)) = (self.queue, self.after, oneshot::channel());
        let failed = |reason| match reason {
            Reason::UNKNOWN_OBJECT_NAME => Problem::from_reason(reason, format!("there is no queue {queue}")),
            _ => {
                Problem::from_reason(reason, format!("{queue} is not a local queue, so it holds no messages"))
            }
        };
        let browse = self
            .core
            .update(move |core, turn| core.browse_queue(queue, after, STEP_MESSAGES_MAX, sender, turn));
        let positions = browse.await?.0.map_err(failed)?;
        let bodies = bodies.await.map_err(|_| Stopped)?.map_err(failed)?;
        let message = |(position, stored): (_, LockedBody)| QueuedMessage {
            entry: QueueEntry { queue, position, id: stored.body.id() },
            stored,
        };
        Ok(positions.into_iter().zip(bodies).map(message).collect())
    }
}

/// A message that has not been read yet.
pub(super) struct QueuedMessage {
    pub(super) entry: QueueEntry,
    pub(super) stored: LockedBody,
}

impl QueuedMessage {
    /// Returns the descriptor, with the remaining expiry, and the headers and data.
    pub(super) async fn read(&self) -> Result<(Mqmd, Bytes), Problem> {
        self.read_shareable().await.map(|(md, read)| (md, read.record.body))
    }

    /// Like [`Self::read`], for a message that will be stored again.
    pub(super) async fn read_shareable(&self) -> Result<(Mqmd, store::ShareableRecord), Problem> {
        let unreadable =
            |error: String| Problem::refused(format!("message {} cannot be read: {error}", self.entry.id));
        let read =
            read_shareable(self.stored.body.clone()).await.map_err(|error| unreadable(error.to_string()))?;
        let md = Mqmd::decode(&mut Reader::new(&read.record.envelope, Coding::NATIVE));
        let mut md = md.map_err(|error| unreadable(error.to_string()))?;
        if self.stored.expiry_ms != 0 {
            md.expiry = clock::remaining_expiry(self.stored.expiry_ms);
        }
        Ok((md, read))
    }

    pub(super) async fn with_content<T>(
        &self,
        summary: T,
        with_payload: bool,
    ) -> Result<WithContent<T>, Problem> {
        let (md, bytes) = self.read().await?;
        let (message, mut decoded) = (Message::from_stored(&md, &bytes, SHOWN_BYTES_MAX), Vec::new());
        // Writing to a vector cannot fail.
        let _ = text::print(&message, &mut decoded);
        Ok(WithContent {
            summary,
            text: message.text(),
            decoded: String::from_utf8_lossy(&decoded).into_owned(),
            payload_base64: with_payload
                .then(|| BASE64_STANDARD.encode(&bytes[bytes.len() - message.data_length()..])),
        })
    }

    async fn summary(&self) -> QueueMessage {
        let known = QueueMessage {
            entry: self.entry.id.to_string(),
            bytes: self.stored.length,
            ..QueueMessage::default()
        };
        match self.read().await {
            Ok((md, bytes)) => QueueMessage {
                message_id: md.msg_id.to_string(),
                payload_bytes: Message::from_stored(&md, &bytes, 0).data_length(),
                put_ms: put_time_ms(&md.put_date.text(), &md.put_time.text()),
                user: md.user_identifier.to_string(),
                application: md.put_appl_name.to_string(),
                format: md.format.text(),
                priority: md.priority,
                ..known
            },
            Err(problem) => QueueMessage { unreadable: Some(problem.detail), ..known },
        }
    }
}

/// Converts MQ's `YYYYMMDD` and `HHMMSSTH` to Unix milliseconds, to the second.
pub(super) fn put_time_ms(date: &str, time: &str) -> Option<u64> {
    let at: DateTime = format!("{date}T{}", time.get(..6)?).parse().ok()?;
    Offset::UTC.to_timestamp(at).ok()?.as_millisecond().try_into().ok()
}

#[derive(Deserialize, JsonSchema)]
struct QueuePath {
    /// Name of a local queue, or of an alias for one.
    #[schemars(regex(pattern = pattern::MQ_NAME))]
    queue: String,
}

#[derive(Deserialize, JsonSchema)]
struct EntryPath {
    /// Name of a local queue, or of an alias for one.
    #[schemars(regex(pattern = pattern::MQ_NAME))]
    queue: String,
    /// The message's `entry` in the list.
    #[schemars(regex(pattern = pattern::ID))]
    entry: String,
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct ContentQuery {
    /// Also return all of the data.
    #[serde(default)]
    payload: bool,
}

async fn list(
    context: Context,
    path: QueuePath,
    query: OffsetQuery,
) -> Result<CountedPage<QueueMessage>, Problem> {
    let mut cursor = QueueCursor::open(&context.backend, parse_queue("queue", &path.queue)?).await?;
    let (mut items, mut total) = (Vec::new(), 0);
    while let Some(message) = cursor.next().await? {
        if query.range().contains(&total) {
            items.push(message.summary().await);
        }
        total += 1;
    }
    Ok(query.page(items, total))
}

async fn show(
    context: Context,
    EntryPath { queue, entry }: EntryPath,
    query: ContentQuery,
) -> Result<WithContent<QueueMessage>, Problem> {
    let read = async {
        let (mut cursor, id) =
            (QueueCursor::open(&context.backend, parse_queue("queue", &queue)?).await?, entry.parse().ok());
        while let Some(message) = cursor.next().await? {
            if Some(message.entry.id) == id {
                return message.with_content(message.summary().await, query.payload).await;
            }
        }
        Err(Problem::not_found(format!("message {entry} is not on {queue}; an application may have got it")))
    };
    context
        .audited_read(json!({ "queue": queue, "id": entry }), read, |read| Some(&read.summary.message_id))
        .await
}
