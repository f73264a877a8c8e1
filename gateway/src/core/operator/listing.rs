//! Builds one page of a device list. Memory use is bounded by the page size, because only the best matches
//! after the cursor are kept.

use std::collections::BTreeMap;

use mqe::DeviceName;
use mqe::area::{DeviceView, matches};

use super::status::device_report;
use crate::schema::{DeviceOrder, DeviceQuery, DeviceReport, NEVER_SEEN, Page, Problem};

const PAGE_DEVICES: usize = 1_000;
const PAGE_DEVICES_MAX: usize = 10_000;

/// The sort key: a rank, with the name as the tie-breaker.
type Key = (u64, DeviceName);

/// A page of devices under construction.
#[derive(Debug, Clone)]
pub(crate) struct DeviceListBuilder {
    query: DeviceQuery,
    now_ms: u64,
    cursor: Option<Key>,
    limit: usize,
    candidates: BTreeMap<Key, DeviceView>,
    has_more: bool,
}

impl DeviceListBuilder {
    pub(crate) fn new(query: DeviceQuery, now_ms: u64) -> Result<Self, Problem> {
        let key = |text: &str| {
            let (rank, name) = text.split_once(':')?;
            Some((rank.parse().ok()?, DeviceName::new(name).ok()?))
        };
        let invalid = || Problem::malformed("invalid `after`: use the `next` value of the previous page");
        let cursor = query.after.as_deref().map(|text| key(text).ok_or_else(invalid)).transpose()?;
        let limit = query.limit.unwrap_or(PAGE_DEVICES).clamp(1, PAGE_DEVICES_MAX);
        Ok(Self { query, now_ms, cursor, limit, candidates: BTreeMap::new(), has_more: false })
    }

    /// Returns the name after which the scan can start, if the list is sorted by name.
    pub(in crate::core) fn start_after(&self) -> Option<DeviceName> {
        self.cursor.filter(|_| self.query.sort == DeviceOrder::Name).map(|(_, name)| name)
    }

    /// Returns whether the scan can stop, because no later name can be on the page.
    pub(in crate::core) fn is_complete(&self) -> bool {
        self.has_more && self.query.sort == DeviceOrder::Name
    }

    /// Returns the latest creation time at which a device that has never connected passes the `unseen_for_s`
    /// filter, if that filter is set.
    pub(in crate::core) fn created_before_ms(&self) -> Option<u64> {
        let min_s = self.query.unseen_for_s.filter(|seconds| ![0, NEVER_SEEN].contains(seconds))?;
        Some(self.now_ms.saturating_sub(min_s.saturating_mul(1_000)))
    }

    pub(in crate::core) fn add_candidate(&mut self, view: DeviceView) {
        let rank = match self.query.sort {
            DeviceOrder::Name => 0,
            DeviceOrder::Waiting => u64::MAX - (view.waiting + view.in_doubt) as u64,
            DeviceOrder::Bytes => u64::MAX - view.bytes,
            DeviceOrder::Oldest => view.oldest_ms.unwrap_or(u64::MAX),
            // Use a fixed rank for connected devices, whose last-seen time changes between pages.
            DeviceOrder::LastSeen if view.session.is_some() => u64::MAX,
            DeviceOrder::LastSeen => view.last_seen_ms.unwrap_or(0),
        };
        let key = (rank, view.name);
        if self.cursor >= Some(key) || !self.matches_query(&view) {
            return;
        }
        if self.candidates.len() == self.limit {
            self.has_more = true;
            let Some(last) = self.candidates.last_entry().filter(|last| *last.key() > key) else { return };
            last.remove();
        }
        self.candidates.insert(key, view);
    }

    /// Converts the listing to a page. The requesting task calls this, to keep the work out of the core.
    pub(crate) fn into_page(self) -> Page<DeviceReport> {
        let next = self
            .candidates
            .keys()
            .next_back()
            .filter(|_| self.has_more)
            .map(|(rank, name)| format!("{rank}:{name}"));
        Page { items: self.candidates.into_values().map(device_report).collect(), next }
    }

    fn matches_query(&self, view: &DeviceView) -> bool {
        let DeviceQuery { name, class, connected, waiting, older_than_s, unseen_for_s, .. } = &self.query;
        let age_s = |at_ms: u64| self.now_ms.saturating_sub(at_ms) / 1_000;
        (!waiting || view.waiting + view.in_doubt > 0)
            && connected.is_none_or(|connected| connected == view.session.is_some())
            && older_than_s.is_none_or(|min_s| view.oldest_ms.is_some_and(|at_ms| age_s(at_ms) >= min_s))
            && unseen_for_s.is_none_or(|min_s| {
                // This filter selects devices for removal, so exclude those that move between gateways, or
                // whose last-seen time is unknown.
                view.moving.is_none()
                    && view.last_seen_ms.map_or(view.incarnation.0 == 0, |at_ms| age_s(at_ms) >= min_s)
            })
            && (class.is_none() || *class == view.class)
            && name.as_ref().is_none_or(|name| matches(name.as_bytes(), view.name.trimmed()))
    }
}
