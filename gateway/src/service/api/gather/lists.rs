//! Merges the members' devices, groups, deliveries and parked messages.

use std::collections::{BTreeMap, BTreeSet};

use super::{Members, with_query};
use crate::schema::{
    BehindReport, CopyQuery, CopyReport, DeliveryQuery, DeliveryReport, DeviceOrder, DevicePage, DeviceQuery,
    DeviceReport, GroupMember, GroupReport, Page, PageQuery, ParkedReport, Problem, RetryReport,
    RollbackReport, SelectedDevice, parse_msg_id,
};

const PAGE_ITEMS: usize = 1_000;
const PAGE_DEVICES_MAX: usize = 10_000;

impl Members {
    pub(super) async fn devices(&self, query: DeviceQuery) -> Result<DevicePage, Problem> {
        let mut page = self.device_page(&query).await?;
        let limit = query.limit.unwrap_or(PAGE_ITEMS).clamp(1, PAGE_DEVICES_MAX);
        if page.skipped > Some(limit as u64) {
            let before = self
                .device_page(&DeviceQuery { reverse: !query.reverse, count: false, ..query.clone() })
                .await?;
            page.previous = before.items.get(limit - 1).map(|device| cursor(device, query.sort));
        }
        Ok(page)
    }

    pub(super) async fn device_ids(&self, query: DeviceQuery) -> Result<Page<SelectedDevice>, Problem> {
        if query.count {
            return Err(Problem::invalid("count", "only /devices counts the matching devices"));
        }
        let DevicePage { items, next, .. } = self.device_page(&query).await?;
        let select = |device: DeviceReport| SelectedDevice {
            id: device.id,
            has_moved: false,
            waiting: device.waiting,
        };
        Ok(Page { items: items.into_iter().map(select).collect(), next })
    }

    async fn device_page(&self, query: &DeviceQuery) -> Result<DevicePage, Problem> {
        let pages: Vec<DevicePage> = self.get_all(&with_query("/devices", query)).await?;
        let total = pages.iter().map(|page| page.total).sum();
        let skipped = pages.iter().map(|page| page.skipped).sum();
        let has_more = pages.iter().any(|page| page.next.is_some());
        let mut items = Vec::from_iter(pages.into_iter().flat_map(|page| page.items));
        // A moving device is at two members, and the one that serves it has the better report.
        items.sort_by_key(|device| {
            device.moving.as_ref().is_some_and(|moving| ["arriving", "moved"].contains(&&*moving.state))
        });
        let mut seen = BTreeSet::new();
        items.retain(|device| seen.insert(device.name.clone()));
        items.sort_by(|a, b| {
            let order = (rank(a, query.sort), &a.name).cmp(&(rank(b, query.sort), &b.name));
            if query.reverse { order.reverse() } else { order }
        });
        let limit = query.limit.unwrap_or(PAGE_ITEMS).clamp(1, PAGE_DEVICES_MAX);
        let Page { items, next } = first_page(items, limit, has_more, |device| cursor(device, query.sort));
        Ok(DevicePage { items, next, total, skipped, previous: None })
    }

    pub(super) async fn groups(&self) -> Result<Vec<GroupReport>, Problem> {
        let lists: Vec<Vec<GroupReport>> = self.get_all(&self.request.target).await?;
        Ok(merge_by(lists.concat(), |group| group.name.clone(), add_group))
    }

    pub(super) async fn group(&self) -> Result<Option<GroupReport>, Problem> {
        Ok(merge_by(self.get_all(&self.request.target).await?, |_| (), add_group).pop())
    }

    pub(super) async fn group_members(&self, query: PageQuery) -> Result<Page<GroupMember>, Problem> {
        let pages: Vec<Page<GroupMember>> = self.get_all(&self.request.target).await?;
        let has_more = pages.iter().any(|page| page.next.is_some());
        let items =
            merge_by(pages.into_iter().flat_map(|page| page.items), |member| member.name.clone(), |_, _| {});
        Ok(first_page(items, page_limit(query.limit), has_more, |member| member.name.clone()))
    }

    pub(super) async fn rollback(&self) -> Result<RollbackReport, Problem> {
        let reports = self.get_all(&self.request.target).await?;
        Ok(merge_by(reports, |_| (), RollbackReport::add).pop().unwrap_or_default())
    }

    pub(super) async fn retry(&self) -> Result<RetryReport, Problem> {
        let reports = self.get_all(&self.request.target).await?;
        Ok(merge_by(reports, |_| (), RetryReport::add).pop().unwrap_or_default())
    }

    /// A page ends where that of the first member does, so that it has all entries of its last device.
    pub(super) async fn behind(&self) -> Result<Page<BehindReport>, Problem> {
        let pages: Vec<Page<BehindReport>> = self.get_all(&self.request.target).await?;
        let next = pages.iter().filter_map(|page| page.next.clone()).min();
        let mut items = Vec::from_iter(pages.into_iter().flat_map(|page| page.items));
        items.retain(|item| next.as_ref().is_none_or(|last| item.name <= *last));
        items.sort_by(|one, other| one.name.cmp(&other.name));
        Ok(Page { items, next })
    }

    pub(super) async fn parked(&self) -> Result<Vec<ParkedReport>, Problem> {
        let lists: Vec<Vec<ParkedReport>> = self.get_all(&self.request.target).await?;
        Ok(merge_by(
            lists.concat(),
            |parked| parked.device.clone(),
            |sum, other| {
                sum.messages += other.messages;
                sum.bytes += other.bytes;
                sum.oldest_ms = sum.oldest_ms.min(other.oldest_ms);
            },
        ))
    }

    /// Reads all records of every member, because a moved copy's record is newer than the others of its message.
    pub(super) async fn deliveries(&self, query: DeliveryQuery) -> Result<Page<DeliveryReport>, Problem> {
        let parse = |text: &str| {
            text.split_once('-').and_then(|(ms, tail)| Some((ms.parse().ok()?, tail.parse().ok()?)))
        };
        let before = query.after.as_deref().map(|text| parse(text).ok_or_else(invalid_cursor)).transpose()?;
        let mut records = Vec::new();
        for member in self.shard.topology().in_order_of_moves() {
            let mut query = PageQuery { after: None, limit: None };
            loop {
                let page: Page<DeliveryReport> =
                    self.call(member, &with_query(self.path(), &query), None).await?;
                records.extend(page.items);
                query.after = page.next;
                if query.after.is_none() {
                    break;
                }
            }
        }
        let key = |it: &DeliveryReport| {
            let tail = it.message_id.get(32..).and_then(|digits| u64::from_str_radix(digits, 16).ok());
            (it.arrived_ms, tail.unwrap_or_default())
        };
        let mut all =
            merge_by(records, |it| (it.message_id.clone(), it.address.clone()), DeliveryReport::add);
        all.retain(|it| {
            before.is_none_or(|before| key(it) < before) && query.only.is_none_or(|only| only.matches(it))
        });
        all.sort_by_key(|it| std::cmp::Reverse(key(it)));
        let page =
            first_page(all, page_limit(query.limit), false, |it| format!("{}-{}", key(it).0, key(it).1));
        let mut items = Vec::new();
        for report in page.items {
            items.push(self.complete(report).await?);
        }
        Ok(Page { items, next: page.next })
    }

    pub(super) async fn delivery(&self, message_id: &str) -> Result<DeliveryReport, Problem> {
        let msg_id = parse_msg_id(message_id).map_err(Problem::malformed)?;
        let is_routing = self.shard.core.query(move |core| core.placement.is_routing(msg_id)).await?;
        let mut sum = match self.get_all(&format!("/deliveries/{msg_id}")).await {
            Ok(reports) => merge_by(reports, |_| (), DeliveryReport::add).pop().unwrap_or_default(),
            Err(problem) if problem.status == 404 && is_routing => {
                DeliveryReport { message_id: msg_id.to_string(), ..DeliveryReport::default() }
            }
            Err(problem) => return Err(problem),
        };
        if is_routing {
            mark_incomplete(&mut sum);
        }
        Ok(sum.without_moved())
    }

    /// Lists the copies of one member after another. The cursor has the member's position and its own cursor.
    pub(super) async fn copies(&self, query: CopyQuery) -> Result<Page<CopyReport>, Problem> {
        let parse = |text: &str| {
            text.split_once(':').and_then(|(index, after)| Some((index.parse().ok()?, after.to_owned())))
        };
        let (first, mut after): (usize, String) =
            query.after.as_deref().map_or(Some(Default::default()), parse).ok_or_else(invalid_cursor)?;
        if query.after.is_none() {
            let id = self.path().split('/').nth(2).unwrap_or_default();
            self.delivery(&percent_encoding::percent_decode_str(id).decode_utf8_lossy()).await?;
        }
        let limit = page_limit(query.limit);
        let mut items = Vec::new();
        for (index, member) in self.shard.topology().members.iter().enumerate().skip(first) {
            if items.len() >= limit {
                return Ok(Page { items, next: Some(format!("{index}:")) });
            }
            let after = Some(std::mem::take(&mut after)).filter(|after| !after.is_empty());
            let query = CopyQuery { state: query.state.clone(), after, limit: Some(limit - items.len()) };
            let page: Page<CopyReport> =
                match self.call(member.name, &with_query(self.path(), &query), None).await {
                    Err(problem) if problem.status == 404 => continue,
                    page => page?,
                };
            items.extend(page.items);
            if let Some(next) = page.next {
                return Ok(Page { items, next: Some(format!("{index}:{next}")) });
            }
        }
        Ok(Page { items, next: None })
    }

    /// Corrects the sum of the members' records of a listed message.
    async fn complete(&self, mut report: DeliveryReport) -> Result<DeliveryReport, Problem> {
        let msg_id = parse_msg_id(&report.message_id).map_err(Problem::unavailable)?;
        if self.shard.core.query(move |core| core.placement.is_routing(msg_id)).await? {
            mark_incomplete(&mut report);
        }
        Ok(report.without_moved())
    }
}

/// Shows that a member has yet to get the message, or its cancellation.
fn mark_incomplete(report: &mut DeliveryReport) {
    if !report.is_held() {
        "copying".clone_into(&mut report.state);
    }
    report.finished_ms = None;
}

fn add_group(sum: &mut GroupReport, other: GroupReport) {
    sum.devices += other.devices;
    sum.added += other.added;
    sum.fanning_out = sum.fanning_out.max(other.fanning_out);
}

/// Returns the items in the order of their keys, with those that share a key merged.
fn merge_by<T, K: Ord>(
    items: impl IntoIterator<Item = T>,
    key: impl Fn(&T) -> K,
    add: impl Fn(&mut T, T),
) -> Vec<T> {
    let mut merged = BTreeMap::new();
    for item in items {
        match merged.get_mut(&key(&item)) {
            Some(sum) => add(sum, item),
            None => drop(merged.insert(key(&item), item)),
        }
    }
    merged.into_values().collect()
}

fn first_page<T>(mut items: Vec<T>, limit: usize, has_more: bool, cursor: impl Fn(&T) -> String) -> Page<T> {
    let has_more = has_more || items.len() > limit;
    items.truncate(limit);
    Page { next: items.last().filter(|_| has_more).map(cursor), items }
}

fn page_limit(limit: Option<usize>) -> usize {
    limit.unwrap_or(PAGE_ITEMS).clamp(1, PAGE_ITEMS)
}

fn rank(device: &DeviceReport, order: DeviceOrder) -> u64 {
    order.rank(
        device.waiting + device.in_doubt,
        device.bytes,
        device.oldest_ms,
        (device.connected, device.last_seen_ms),
    )
}

fn cursor(device: &DeviceReport, order: DeviceOrder) -> String {
    format!("{}:{}", rank(device, order), device.name)
}

fn invalid_cursor() -> Problem {
    Problem::invalid("after", "`after` must be the `next` value of the previous page")
}
