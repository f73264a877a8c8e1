//! Builds one page of a device list. Memory use is bounded by the page size, because only the best matches
//! after the cursor are kept.

use std::cmp::Ordering;

use mqe::DeviceName;
use mqe::area::{DeviceView, GroupView, matches};

use super::states::DeviceSnapshot;
use crate::core::event_loop::Core;
use crate::schema::{
    DeviceOrder, DevicePage, DeviceQuery, DeviceState, NEVER_SEEN, Page, Problem, Scope, SelectedDevice,
};
use crate::settings::group_or_class_address;

const PAGE_DEVICES: usize = 1_000;
const PAGE_DEVICES_MAX: usize = 10_000;

/// The sort key: a rank, with the name as the tie-breaker.
type Key = (u64, DeviceName);

/// Keeps the first `limit` keys in ascending or descending order, in constant amortised time for each.
#[derive(Debug, Clone, Default)]
pub(super) struct FirstKeys {
    keys: Vec<Key>,
    limit: usize,
    is_descending: bool,
    /// The first key known to be beyond the limit.
    bound: Option<Key>,
    offered: u64,
}

impl FirstKeys {
    pub(super) fn new(limit: usize, is_descending: bool) -> Self {
        Self { limit, is_descending, ..Self::default() }
    }

    pub(super) fn offer(&mut self, key: Key) {
        let order = self.order();
        self.offered += 1;
        if self.bound.is_none_or(|bound| order(&key, &bound).is_lt()) {
            self.keys.push(key);
        }
        if self.keys.len() > 2 * self.limit {
            self.bound = Some(*self.keys.select_nth_unstable_by(self.limit, order).1);
            self.keys.truncate(self.limit);
        }
    }

    /// Returns the devices in order, except any that were removed since they were offered.
    pub(super) fn snapshots(&mut self, core: &Core, now_ms: u64) -> Vec<DeviceSnapshot> {
        self.sort();
        self.keys
            .iter()
            .filter_map(|(_, name)| Some(core.device_snapshot(core.stores.area.device(name)?, now_ms)))
            .collect()
    }

    fn sort(&mut self) {
        let order = self.order();
        self.keys.sort_unstable_by(order);
        self.keys.truncate(self.limit);
    }

    fn order(&self) -> impl Fn(&Key, &Key) -> Ordering + use<> {
        let is_descending = self.is_descending;
        move |a, b| if is_descending { b.cmp(a) } else { a.cmp(b) }
    }

    pub(super) fn offered(&self) -> u64 {
        self.offered
    }

    fn has_more(&self) -> bool {
        self.offered > self.limit as u64
    }
}

/// A page of devices under construction.
#[derive(Debug, Clone)]
pub(crate) struct DeviceListBuilder {
    query: DeviceQuery,
    pub(crate) group: Option<DeviceName>,
    pub(crate) scope: Scope,
    now_ms: u64,
    cursor: Option<Key>,
    after_cursor: FirstKeys,
    /// The previous page and the device before it, last first.
    before_cursor: FirstKeys,
    page: Vec<DeviceSnapshot>,
}

impl DeviceListBuilder {
    pub(crate) fn new(mut query: DeviceQuery, now_ms: u64) -> Result<Self, Problem> {
        let key = |text: &str| {
            let (rank, name) = text.split_once(':')?;
            Some((rank.parse().ok()?, DeviceName::new(name).ok()?))
        };
        let invalid = || Problem::malformed("invalid `after`: use the `next` value of the previous page");
        let cursor = query.after.as_deref().map(|text| key(text).ok_or_else(invalid)).transpose()?;
        let group = query.group.as_deref().map(group_or_class_address).transpose();
        let group = group.map_err(|error| Problem::invalid("group", error))?;
        // Patterns are matched against MQ names, so map the pattern in the same way as a device id.
        query.name = query.name.map(|pattern| pattern.replace(['-', ':'], "_"));
        if let Some(pattern) = query.name.as_mut().filter(|_| query.ignore_case) {
            pattern.make_ascii_uppercase();
        }

        let limit = query.limit.unwrap_or(PAGE_DEVICES).clamp(1, PAGE_DEVICES_MAX);
        let (after_cursor, before_cursor) =
            (FirstKeys::new(limit, query.reverse), FirstKeys::new(limit + 1, !query.reverse));
        Ok(Self {
            query,
            group,
            scope: Scope::default(),
            now_ms,
            cursor,
            after_cursor,
            before_cursor,
            page: Vec::new(),
        })
    }

    /// Converts the listing to a page. The requesting task calls this, to keep the work out of the core.
    pub(crate) fn into_page(mut self) -> DevicePage {
        self.before_cursor.sort();
        let skipped = self.query.count.then_some(self.before_cursor.offered);
        DevicePage {
            next: self.next(),
            total: skipped.map(|skipped| skipped + self.after_cursor.offered),
            skipped,
            previous: self.before_cursor.keys.get(self.after_cursor.limit).map(format_cursor),
            items: self.page.into_iter().map(Into::into).collect(),
        }
    }

    pub(crate) fn into_ids(self) -> Page<SelectedDevice> {
        let select = |device: &DeviceSnapshot| SelectedDevice {
            id: device.id.to_string(),
            has_moved: device.states.contains(DeviceState::Moved),
            waiting: device.view.waiting as u64,
        };
        Page { items: self.page.iter().map(select).collect(), next: self.next() }
    }

    /// Returns the name after which the scan can start.
    pub(super) fn start_after(&self) -> Option<DeviceName> {
        self.cursor.filter(|_| self.is_partial_scan()).map(|(_, name)| name)
    }

    /// Returns whether the scan can stop, because no later name can be on the page.
    pub(super) fn is_complete(&self) -> bool {
        self.is_partial_scan() && self.after_cursor.has_more()
    }

    /// Considers a device for the page. `group` is the query's group, if that exists.
    pub(super) fn offer(&mut self, core: &Core, view: &DeviceView, group: Option<&GroupView<'_>>) {
        let is_selected = self.matches_query(view)
            && !self.is_too_new(core, view)
            && self.query.state.is_none_or(|state| core.device_states(view, self.now_ms).contains(state))
            && (self.group.is_none()
                || group.is_some_and(|group| core.stores.area.is_member(group, &view.name)));
        if !is_selected {
            return;
        }
        let key = sort_key(view, self.query.sort);
        if self.cursor.is_none_or(|cursor| self.after_cursor.order()(&cursor, &key).is_lt()) {
            self.after_cursor.offer(key);
        } else if self.query.count {
            self.before_cursor.offer(key);
        }
    }

    pub(super) fn finish(&mut self, core: &Core) {
        self.page = self.after_cursor.snapshots(core, self.now_ms);
    }

    fn next(&self) -> Option<String> {
        self.after_cursor.keys.last().filter(|_| self.after_cursor.has_more()).map(format_cursor)
    }

    fn is_partial_scan(&self) -> bool {
        self.query.sort == DeviceOrder::Name && !self.query.reverse && !self.query.count
    }

    /// Returns whether a device has never connected, but was created too recently for the `unseen_for_s` filter.
    fn is_too_new(&self, core: &Core, view: &DeviceView) -> bool {
        let min_s = self.query.unseen_for_s.filter(|seconds| ![0, NEVER_SEEN].contains(seconds));
        min_s.filter(|_| view.last_seen_ms.is_none()).is_some_and(|min_s| {
            let at_ms = self.now_ms.saturating_sub(min_s.saturating_mul(1_000));
            let number = core.stores.area.device_number(&view.name).unwrap_or(u32::MAX);
            u64::from(number) >= core.storage.times.enrolments.device_number_at(at_ms)
        })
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
            && name.as_ref().is_none_or(|name| match self.query.ignore_case {
                true => matches(name.as_bytes(), &view.name.trimmed().to_ascii_uppercase()),
                false => matches(name.as_bytes(), view.name.trimmed()),
            })
    }
}

pub(super) fn sort_key(view: &DeviceView, order: DeviceOrder) -> Key {
    let seen = (view.session.is_some(), view.last_seen_ms);
    let rank = order.rank((view.waiting + view.in_doubt) as u64, view.bytes, view.oldest_ms, seen);
    (rank, view.name)
}

fn format_cursor(key: &Key) -> String {
    let (rank, name) = key;
    format!("{rank}:{name}")
}
