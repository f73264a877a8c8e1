//! The route from which followers poll new events. It reads only memory, so a slow follower delays nothing.

use std::collections::VecDeque;
use std::sync::{Mutex, PoisonError};

use mqe::area::{EventCursor, HistorySearch, TraceKey};

use super::backend::Backend;
use super::routes::Context;
use super::{history, messages};
use crate::admin::ApiBuilder;
use crate::admin::params::NoParams;
use crate::schema::{EventPage, EventQuery, Problem};

const FOLLOWED_MAX: usize = 16;

/// The searches of those who follow a MsgId, by their next cursor. Only the first event of each copy has the MsgId,
/// so without its search every poll would have to read the history on disk.
#[derive(Debug, Default)]
pub(in crate::service) struct FollowedMessages(Mutex<VecDeque<(TraceKey, EventCursor, HistorySearch)>>);

impl FollowedMessages {
    fn take(&self, key: TraceKey, cursor: EventCursor) -> Option<HistorySearch> {
        let mut searches = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let index = searches.iter().position(|(other, at, _)| (*other, *at) == (key, cursor))?;
        searches.remove(index).map(|(.., search)| search)
    }

    fn keep(&self, key: TraceKey, cursor: EventCursor, search: HistorySearch) {
        let mut searches = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        searches.push_front((key, cursor, search));
        searches.truncate(FOLLOWED_MAX);
    }
}

pub(super) fn routes(api: &mut ApiBuilder<Backend>) {
    api.get("/events", "events", "Get the events after a cursor", events).filtered();
}

async fn events(context: Context, _: NoParams, query: EventQuery) -> Result<EventPage, Problem> {
    let (core, followed) = (&context.backend.core.live_connection().await?, &context.backend.followed);
    let invalid = || Problem::invalid("after", "`after` must be the `cursor` of the previous response");
    let after = query.after.map(|text| EventCursor::parse(&text).ok_or_else(invalid)).transpose()?;
    let (key, device) = query.id.as_deref().map(messages::parse_trace_subject).unwrap_or_default();
    if let (Some(name), None) = (&query.id, key) {
        context.require_device(name).await?;
    }
    let msg_id = key.filter(|key| matches!(key, TraceKey::MsgId(_)));
    let mut search = msg_id.zip(after).and_then(|(key, after)| followed.take(key, after));
    if let (Some(name), None) = (&query.id, &search) {
        let new = core.query(move |core| core.begin_trace(key, device)).await?;
        let new = new.ok_or_else(|| messages::unknown_trace_subject(name))?;
        search = Some(if msg_id.is_some() { messages::search_stored(core, new).await? } else { new });
    }
    let ((new, search), position) =
        core.update(move |core, _| (core.events_after(after, search.as_mut()), search)).await?;
    let mut new =
        new.ok_or_else(|| Problem::refused("no events are recorded, because [admin] trace_events_max is 0"))?;
    core.wait_durable((!new.events.is_empty()).then_some(position)).await?;
    if let Some((key, search)) = msg_id.zip(search) {
        followed.keep(key, new.cursor, search);
    }
    history::keep_in_scope(core, context.scope(), &mut new.events).await?;
    Ok(EventPage {
        events: history::describe_all(new.events, context.scope()),
        cursor: new.cursor.to_string(),
        missed: new.has_gap,
    })
}
