//! Browses a queue of the embedded queue manager, in short steps and without locking its messages.

use base64::prelude::{BASE64_STANDARD, Engine};
use bytes::Bytes;
use jiff::civil::DateTime;
use jiff::tz::Offset;
use mq_wire::{Coding, Mqmd, QMgrName, QName, Reader, Reason};
use qmgr::{DelayedFilter, QueuePosition, RouteOutcome};
use schemars::JsonSchema;
use serde::Deserialize;
use serde_json::json;
use store::Id;
use tokio::sync::oneshot;

use super::backend::Backend;
use super::routes::Context;
use super::submitter::parse_queue;
use crate::admin::ApiBuilder;
use crate::clock;
use crate::core::browse_delayed;
use crate::core::{CoreHandle, DelayedPage, LockedBody, QueueEntry, Stopped, read_shareable};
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
    )
    .reads_content();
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
            .query(move |core| core.stores.queue_manager.explain_route(name, QMgrName::BLANK).outcome)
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
            stored: StoredMessage { locked: stored },
        };
        Ok(positions.into_iter().zip(bodies).map(message).collect())
    }
}

/// Returns up to `messages_max` messages that wait for their delivery delay, each with its due time.
pub(super) async fn delayed(
    core: &CoreHandle,
    selection: (DelayedFilter, DelayedPage),
    messages_max: usize,
) -> Result<Vec<(u64, StoredMessage)>, Problem> {
    let (filter, page) = selection;
    let (sender, bodies) = oneshot::channel();
    let (times, _) = core
        .update(move |core, turn| {
            browse_delayed(filter, page, messages_max, sender, &core.storage, &core.stores, turn)
        })
        .await?;
    let bodies = bodies.await.map_err(|_| Stopped)?.unwrap_or_default();
    Ok(times.into_iter().zip(bodies.into_iter().map(|locked| StoredMessage { locked })).collect())
}

/// Iterates over the available messages on a queue, and then over the delayed ones with their due times.
struct Listing {
    available: QueueCursor,
    delayed: std::vec::IntoIter<(u64, StoredMessage)>,
    last_delayed: Option<Id>,
}

impl Listing {
    async fn open(backend: &Backend, queue: &str) -> Result<Self, Problem> {
        let available = QueueCursor::open(backend, parse_queue("queue", queue)?).await?;
        Ok(Self { available, delayed: Vec::new().into_iter(), last_delayed: None })
    }

    async fn next(&mut self) -> Result<Option<(Option<u64>, StoredMessage)>, Problem> {
        if let Some(message) = self.available.next().await? {
            return Ok(Some((None, message.stored)));
        }
        if self.delayed.len() == 0 {
            let selection =
                (DelayedFilter::Queue(self.available.queue), DelayedPage::After(self.last_delayed));
            self.delayed = delayed(&self.available.core, selection, STEP_MESSAGES_MAX).await?.into_iter();
        }
        let Some((due_ms, message)) = self.delayed.next() else { return Ok(None) };
        self.last_delayed = Some(message.id());
        Ok(Some((Some(due_ms), message)))
    }
}

/// An available message, with its place on the queue.
pub(super) struct QueuedMessage {
    pub(super) entry: QueueEntry,
    pub(super) stored: StoredMessage,
}

/// A message that has not been read yet.
pub(super) struct StoredMessage {
    pub(super) locked: LockedBody,
}

impl StoredMessage {
    pub(super) fn id(&self) -> Id {
        self.locked.body.id()
    }

    /// Returns the descriptor, with the remaining expiry, and the headers and data.
    pub(super) async fn read(&self) -> Result<(Mqmd, Bytes), Problem> {
        self.read_shareable().await.map(|(md, read)| (md, read.record.body))
    }

    /// Like [`Self::read`], for a message that will be stored again.
    pub(super) async fn read_shareable(&self) -> Result<(Mqmd, store::ShareableRecord), Problem> {
        let unreadable =
            |error: String| Problem::refused(format!("message {} cannot be read: {error}", self.id()));
        let read =
            read_shareable(self.locked.body.clone()).await.map_err(|error| unreadable(error.to_string()))?;
        let md = Mqmd::decode(&mut Reader::new(&read.record.envelope, Coding::NATIVE));
        let mut md = md.map_err(|error| unreadable(error.to_string()))?;
        if self.locked.expiry_ms != 0 {
            md.expiry = clock::remaining_expiry(self.locked.expiry_ms);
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

    async fn summary(&self, not_before_ms: Option<u64>) -> QueueMessage {
        let known = QueueMessage {
            entry: self.id().to_string(),
            bytes: self.locked.length,
            not_before_ms,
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
    let mut cursor = Listing::open(&context.backend, &path.queue).await?;
    let (mut items, mut total) = (Vec::new(), 0);
    while let Some((due_ms, message)) = cursor.next().await? {
        if query.range().contains(&total) {
            items.push(message.summary(due_ms).await);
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
        let (mut cursor, id) = (Listing::open(&context.backend, &queue).await?, entry.parse().ok());
        while let Some((due_ms, message)) = cursor.next().await? {
            if Some(message.id()) == id {
                return message.with_content(message.summary(due_ms).await, query.payload).await;
            }
        }
        Err(Problem::not_found(format!("message {entry} is not on {queue}; an application may have got it")))
    };
    context
        .audited_read(json!({ "queue": queue, "id": entry }), read, |read| Some(&read.summary.message_id))
        .await
}
