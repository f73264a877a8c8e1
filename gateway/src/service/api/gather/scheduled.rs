//! Adds the hub's part to a request about one device: the hub holds the device's scheduled messages.

use std::time::Duration;

use mqe::{DeviceId, DeviceName};
use percent_encoding::percent_decode_str;
use serde_json::{Value, json};
use store::Id;

use super::Members;
use crate::clock;
use crate::core::ScheduledBacklog;
use crate::schema::{DeviceDiagnosis, MessageQuery, MessageReport, Operation, Page, Problem, RemoveMode};
use crate::service::api::messages;

/// The time for which a request waits until the hub's own store has the messages that were just scheduled.
const ARRIVAL_WAIT_MAX: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

impl Members {
    /// Like [`Self::of_device`]. The device's member checks the operator's role before the hub adds anything.
    pub(super) async fn of_device_with_scheduled(&self, id: &str) -> Result<Option<Value>, Problem> {
        let Some((_, backlog)) = self.scheduled_for(id).await? else { return self.of_device(id).await };
        let route = Vec::from_iter(self.path().split('/').skip(1));
        if let ["devices", _, "messages", uid] = route[..]
            && self.is_scheduled(id, &percent_decode_str(uid).decode_utf8_lossy()).await?
        {
            return Ok(None);
        }

        let Some(answer) = self.of_device(id).await? else { return Ok(None) };
        Ok(Some(match route[..] {
            ["devices", _] => {
                let mut found: DeviceDiagnosis =
                    serde_json::from_value(answer).map_err(Problem::unavailable)?;
                backlog.add_to(&mut found);
                json!(found)
            }
            ["devices", _, "messages"] => {
                let query: MessageQuery = self.query()?;
                let limit = query.limit.unwrap_or(usize::MAX);
                let at_hub = match messages::device_messages(&self.shard.core, id, query).await {
                    // They have become due meanwhile.
                    Err(problem) if problem.status == 404 => return Ok(Some(answer)),
                    page => page?,
                };
                json!(merge_pages(
                    serde_json::from_value(answer).map_err(Problem::unavailable)?,
                    at_hub,
                    limit
                ))
            }
            _ => answer,
        }))
    }

    /// Returns whether a uid is that of a message which is scheduled for the device.
    pub(super) async fn is_scheduled(&self, id: &str, uid: &str) -> Result<bool, Problem> {
        let Some((_, backlog)) = self.scheduled_for(id).await? else { return Ok(false) };
        let uid = uid.to_owned();
        Ok(self.shard.core.query(move |core| backlog.has_uid(&uid, &core.stores)).await?)
    }

    /// Applies a purge or removal to the scheduled messages, if the device's member would accept it. The hub acts first, so
    /// that an interrupted command can be repeated.
    pub(super) async fn remove_scheduled(
        &self,
        operation: &Operation,
        is_dry_run: bool,
    ) -> Result<Option<String>, Problem> {
        let (id, mode) = match operation {
            Operation::PurgeDevice { device } => (device, RemoveMode::Purge),
            Operation::RemoveDevice { device, mode, .. } => (device, *mode),
            _ => return Ok(None),
        };
        let Some((device, backlog)) = self.scheduled_for(id).await? else { return Ok(None) };

        let mut dry_run = self.clone();
        dry_run.request.target = "/operate/dry-run".to_owned();
        let predicted = dry_run.operate_on_devices(operation, true).await?;
        if is_dry_run {
            // The answer for one of the hub's own devices has the line already.
            return Ok(backlog.predict(mode)?.filter(|line| !predicted.contains(line)));
        }
        let core = self.shard.core.live_connection().await?;
        Ok(core
            .update_durably(move |core, turn| {
                ScheduledBacklog::of(device, &core.stores).remove(mode, &mut core.stores, turn)
            })
            .await??)
    }

    async fn scheduled_for(&self, id: &str) -> Result<Option<(DeviceName, ScheduledBacklog)>, Problem> {
        let Ok(device) = DeviceId::new(id).map(|id| id.name()) else { return Ok(None) };
        let core = &self.shard.core;
        let deadline = clock::instant() + ARRIVAL_WAIT_MAX;
        while core.query(move |core| core.placement.routed_holds(u64::MAX).any(|to| to == device)).await?
            && clock::instant() < deadline
        {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        let backlog = core.query(move |core| ScheduledBacklog::of(device, &core.stores)).await?;
        Ok((!backlog.is_empty()).then_some((device, backlog)))
    }
}

/// Merges two stores' pages by their ids, so that one cursor continues both. A message at the hub is named by its uid,
/// because the member may have another with its id.
fn merge_pages(
    mut page: Page<MessageReport>,
    at_hub: Page<MessageReport>,
    limit: usize,
) -> Page<MessageReport> {
    let parse = |id: &String| id.parse::<Id>().ok();
    page.items.retain(|message| message.due_ms.is_none());
    page.items.extend(at_hub.items.into_iter().filter(|message| message.due_ms.is_some()));
    page.items.sort_by_key(|message| parse(&message.id));

    let at_limit = (page.items.len() > limit).then(|| &page.items[limit.saturating_sub(1)].id);
    let last = page.next.iter().chain(&at_hub.next).chain(at_limit).filter_map(parse).min();
    page.items.retain(|message| last.is_none() || parse(&message.id) <= last);
    for message in page.items.iter_mut().filter(|message| message.due_ms.is_some()) {
        message.id.clone_from(&message.uid);
    }
    Page { next: last.map(|id| id.to_string()), ..page }
}
