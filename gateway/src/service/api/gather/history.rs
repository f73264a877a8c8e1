//! Merges the members' message histories. A cursor lists `MEMBER=cursor` for each member, separated by commas.

use std::collections::BTreeMap;

use super::status::add_counts;
use super::{Members, successes, with_query};
use crate::core::sharding::MemberName;
use crate::schema::{EventPage, EventQuery, Problem, TraceReport};

const EVENTS_MAX: usize = 1_000;

impl Members {
    pub(super) async fn trace(&self) -> Result<TraceReport, Problem> {
        let reports = successes::<TraceReport>(self.call_all(|_| self.request.target.clone(), None).await)?;
        let cursor = join_cursors(reports.iter().map(|(member, report)| (member, &report.cursor)));
        let mut sum = TraceReport { cursor, ..TraceReport::default() };
        for (_, report) in reports {
            sum.events.extend(report.events);
            sum.held_for = sum.held_for.or(report.held_for);
            sum.history_since_ms = sum.history_since_ms.max(report.history_since_ms);
            sum.history_events_max = sum.history_events_max.max(report.history_events_max);
            sum.events_omitted += report.events_omitted;
            add_counts(&mut sum.totals, report.totals);
        }
        sum.events.sort_by_key(|event| event.at_ms);
        sum.events_omitted += sum.events.drain(..sum.events.len().saturating_sub(EVENTS_MAX)).count() as u64;
        Ok(sum)
    }

    pub(super) async fn events(&self, EventQuery { id, after }: EventQuery) -> Result<EventPage, Problem> {
        let cursors = after.iter().flat_map(|after| after.split(',')).map(|part| part.split_once('='));
        let cursors: Option<BTreeMap<_, _>> = cursors.collect();
        let cursors = cursors.ok_or_else(|| {
            Problem::invalid("after", "`after` must be the `cursor` of the previous response")
        })?;
        let target = |member: MemberName| {
            let after = cursors.get(&*member.to_string()).map(ToString::to_string);
            with_query(self.path(), &EventQuery { id: id.clone(), after })
        };
        let pages = successes::<EventPage>(self.call_all(target, None).await)?;
        let cursor = join_cursors(pages.iter().map(|(member, page)| (member, &page.cursor)));
        // A member without a cursor is new, or has only just got the device.
        let is_new = |member: &MemberName| after.is_some() && !cursors.contains_key(&*member.to_string());
        let missed = pages.iter().any(|(member, page)| page.missed || is_new(member));
        let mut events = Vec::from_iter(pages.into_iter().flat_map(|(_, page)| page.events));
        events.sort_by_key(|event| event.at_ms);
        Ok(EventPage { events, cursor, missed })
    }
}

fn join_cursors<'a>(cursors: impl Iterator<Item = (&'a MemberName, &'a String)>) -> String {
    Vec::from_iter(cursors.map(|(member, cursor)| format!("{member}={cursor}"))).join(",")
}
