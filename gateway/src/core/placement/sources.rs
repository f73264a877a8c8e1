//! Resolves queue manager names to sources and their outboxes.
//!
//! | key | value |
//! |---|---|
//! | `gN` source | the name of the source's queue manager |

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use mq_wire::{Chars, QMgrName, QName, Reason};
use mqe::outbox::{EntryKind, OutboxEntry};
use mqe::{DeviceMessage, DeviceName};
use qmgr::RouteOutcome;
use store::{Commit, Id, Recovered};

use super::Placement;
use super::resends::{Route, admit_resend};
use super::sharding::Queue;
use crate::core::placement::claims::Stay;
use crate::core::undelivered::letter::DeadLetter;
use crate::core::unit::Unit;
use crate::core::unit::readers::OutboxShared;
use crate::core::unit::stores::Stores;
use crate::schema::human;

const NAME: &[u8] = b"gN";

/// The queue manager name of each source. The last reported name is stored, so it survives restarts. Sources
/// that were removed from the configuration are left out.
#[derive(Debug, Default)]
pub(crate) struct OutboxTargets(BTreeMap<String, QMgrName>);

impl OutboxTargets {
    pub(in crate::core) fn recover(recovered: &Recovered) -> Self {
        let entries = recovered.keyed.iter().filter_map(|(key, value)| {
            let source = key.strip_prefix(NAME)?;
            let q_mgr = QMgrName(Chars::truncated(&String::from_utf8_lossy(value)));
            Some((String::from_utf8_lossy(source).into_owned(), q_mgr))
        });
        Self(entries.collect())
    }

    /// Drops sources that are not configured, because no task would drain their outboxes. Adds configured
    /// queue manager names, so that they are known before the first connection.
    pub(in crate::core) fn retain_configured(
        mut self,
        configured: &BTreeMap<String, Arc<OutboxShared>>,
    ) -> Self {
        self.0.retain(|source, _| configured.contains_key(source));
        self.0.extend(configured.iter().filter_map(|(source, shared)| Some((source.clone(), shared.q_mgr?))));
        self
    }

    /// Returns the name of each queue manager, with its source.
    pub(in crate::core) fn sources(&self) -> impl Iterator<Item = (String, String)> {
        self.0.iter().rev().map(|(source, q_mgr)| (q_mgr.to_string(), source.clone()))
    }

    /// Returns the source that connects to a queue manager. If there are several, the choice is stable, so
    /// that a device's puts stay in order.
    pub(in crate::core) fn source_for(&self, q_mgr: &QMgrName) -> Option<&str> {
        self.0.iter().find(|(_, other)| *other == q_mgr).map(|(source, _)| source.as_str())
    }

    pub(super) fn queue_managers(&self) -> impl Iterator<Item = QMgrName> {
        self.0.values().copied()
    }
}

/// The reason why a source must stop: another queue manager has the same name as its own.
#[derive(Debug, thiserror::Error)]
pub(crate) enum NameClash {
    #[error(
        "its queue manager and that of source {other} are different, but both are named {q_mgr}: replies and \
         reports could reach the wrong one; give each its own gateway"
    )]
    Source { other: String, q_mgr: QMgrName },
    #[error(
        "its queue manager and the embedded one are both named {0}: replies and reports could reach the wrong \
         one; set [gateway] local = false, or use another [queue_manager] name with a new data directory"
    )]
    Embedded(QMgrName),
}

impl Placement {
    /// Records the queue manager that a source has reached. `is_other` tells whether another source has reached a different one.
    pub(in crate::core) fn record_queue_manager(
        &mut self,
        source: String,
        q_mgr: QMgrName,
        is_other: impl Fn(&str) -> bool,
        commit: &mut Commit,
        stores: &Stores,
    ) -> Result<(), NameClash> {
        self.order.record_connection(&source);
        let mut namesakes =
            self.targets.0.iter().filter(|(other, name)| **other != source && **name == q_mgr);
        if let Some((other, _)) = namesakes.find(|(other, _)| is_other(other)) {
            return Err(NameClash::Source { other: other.clone(), q_mgr });
        }

        if self.targets.0.get(&source) != Some(&q_mgr) {
            commit.set([NAME, source.as_bytes()].concat(), q_mgr.0.trimmed().to_vec());
            self.targets.0.insert(source, q_mgr);
        }
        let clashes = self.addressing.drains_local_queue && q_mgr == stores.queue_manager.name();
        if clashes { Err(NameClash::Embedded(q_mgr)) } else { Ok(()) }
    }

    /// Returns whether a queue manager name cannot be resolved yet: a source that has never connected may
    /// turn out to have it, or a source and the embedded queue manager both have it. `default` is the source
    /// that would get the message.
    pub(super) fn is_ambiguous(&self, q_mgr: &QMgrName, default: Option<&str>, stores: &Stores) -> bool {
        if self.targets.source_for(q_mgr).is_some() {
            return self.addressing.drains_local_queue && *q_mgr == stores.queue_manager.name();
        }
        self.addressing.outboxes.iter().any(|(source, shared)| {
            let is_expected = shared.auto_start || !self.addressing.drains_local_queue;
            is_expected && !self.targets.0.contains_key(source) && Some(source.as_str()) != default
        })
    }

    /// Returns the source whose outbox takes messages for this queue manager. If the embedded queue manager
    /// has the same name, the source wins unless the embedded one is a source itself.
    pub(in crate::core) fn source_for(&self, q_mgr: &QMgrName, stores: &Stores) -> Option<String> {
        if q_mgr.is_blank() || self.addressing.drains_local_queue && *q_mgr == stores.queue_manager.name() {
            return None;
        }
        if *q_mgr == default_source_alias() {
            return self.addressing.default_source.clone();
        }
        self.targets.source_for(q_mgr).map(str::to_owned)
    }

    /// Returns the queue manager for a dead letter's header, so that a retry goes where the message would have. Only a
    /// device's put without a name goes to the default source.
    pub(in crate::core) fn q_mgr_for_letter(
        &self,
        named: QMgrName,
        is_put: bool,
        stores: &Stores,
    ) -> QMgrName {
        let is_for_default = named == default_source_alias() || (is_put && named.is_blank());
        match &self.addressing.default_source {
            _ if !is_for_default && !named.is_blank() => named,
            // Only the hub knows whether there is a default source.
            _ if is_for_default && self.is_remote_member() => default_source_alias(),
            Some(source) if is_for_default => {
                self.targets.0.get(source).copied().unwrap_or_else(default_source_alias)
            }
            _ => stores.queue_manager.name(),
        }
    }

    /// Adds a device's put to an outbox. Returns the entry's id if the response must wait for the entry to
    /// complete.
    pub(super) fn put_into_outbox(
        &self,
        source: &str,
        device: &DeviceName,
        q_mgr: QMgrName,
        message: DeviceMessage,
        unit: &mut Unit<'_>,
    ) -> Result<Option<Id>, Reason> {
        // Check now what the queue manager will check later, while the device can still learn of a refusal.
        message.check_properties_for_mq()?;
        qmgr::check_message(&message.descriptor, &message.payload)?;
        let shared = self.addressing.outboxes.get(source);
        let put_wait = shared.is_some_and(|shared| shared.put_wait);
        if shared.is_some_and(|shared| shared.closed.load(Ordering::Acquire)) {
            // The device keeps the message and retries.
            return Err(Reason::Q_MGR_QUIESCING);
        }

        admit_resend(&message, |_| Route::Outbox(source.to_owned()), unit).map_err(|error| error.reason())?;
        let entry = OutboxEntry { kind: EntryKind::Put, device: Some(*device), q_mgr, message };
        let is_hubs_unit = self.sharding.is_some() && !Queue::is_name(source);
        let first_op = unit.turn.batch.ops().len();
        match unit.add_outbox_entry(source, Some(device), &entry) {
            Ok(id) => {
                self.watch_claims(&entry.message, first_op, Stay::Transit, unit);
                Ok(put_wait.then_some(id))
            }
            // The unit has only this put, and the messages that exits emitted for it. A hub's has a member's whole batch.
            Err(Reason::Q_FULL)
                if !is_hubs_unit && unit.stores.outbox.can_never_hold(source, &entry, Some(unit.id)) =>
            {
                Err(Reason::MSG_TOO_BIG_FOR_Q)
            }
            Err(reason) => Err(reason),
        }
    }

    /// Returns the names of the embedded queue manager and of those that the sources have reached.
    pub(crate) fn queue_manager_names(&self, stores: &Stores) -> Vec<QMgrName> {
        self.targets.queue_managers().chain([stores.queue_manager.name()]).collect()
    }

    /// Returns the dead letter that the remote queue manager would have had for an entry that is refused with `reason`.
    pub(in crate::core) fn letter_of_entry(
        &self,
        source: &str,
        entry: &OutboxEntry,
        reason: Reason,
        wall_ms: u64,
    ) -> DeadLetter {
        let OutboxEntry { kind, q_mgr, ref message, .. } = *entry;
        let (reason, queue, q_mgr) = match kind {
            EntryKind::DeadLetter(reason) => (reason, message.via_queue, message.via_qmgr),
            _ if q_mgr.is_blank() => {
                (reason, message.queue, self.targets.0.get(source).copied().unwrap_or_default())
            }
            _ => (reason, message.queue, q_mgr),
        };
        DeadLetter::of_entry(entry, queue, q_mgr, reason, wall_ms)
    }

    pub(in crate::core) fn should_divert(&self, queue: QName, q_mgr: QMgrName, stores: &Stores) -> bool {
        let is_gateway = self.addressing.names.contains(&q_mgr);
        if self.source_for(&q_mgr, stores).is_some() || is_gateway && !self.addressing.drains_local_queue {
            return true;
        }
        let outcome = stores.queue_manager.explain_route(queue, q_mgr).outcome;
        outcome == RouteOutcome::Refused(Reason::UNKNOWN_REMOTE_Q_MGR)
            && (is_gateway || self.is_device(q_mgr, stores) || self.addressing.default_source.is_some())
    }

    /// Returns whether a route of the embedded queue manager ends at this gateway.
    pub(in crate::core) fn leads_here(&self, q_mgr: QMgrName, transmission_queue: QName) -> bool {
        self.addressing.names.contains(&q_mgr) || self.addressing.source_queues.contains(transmission_queue)
    }

    /// Returns the device that a queue manager without a route may be, if only the members can say.
    pub(crate) fn unrouted_name(&self, queue: QName, q_mgr: QMgrName, stores: &Stores) -> Option<DeviceName> {
        let outcome = stores.queue_manager.explain_route(queue, q_mgr).outcome;
        self.possible_device(queue, q_mgr, stores)
            .filter(|_| outcome == RouteOutcome::Refused(Reason::UNKNOWN_REMOTE_Q_MGR))
    }

    pub(crate) fn record_lookup(&mut self, name: DeviceName, exists: bool) {
        if exists {
            self.found_devices.insert(name);
        } else {
            self.found_devices.remove(&name);
        }
    }

    pub(super) fn is_device(&self, q_mgr: QMgrName, stores: &Stores) -> bool {
        DeviceName::try_from(q_mgr).is_ok_and(|name| {
            stores.area.has_device(&name)
                || self.found_devices.contains(&name)
                || self.may_enrol_anywhere(&name, stores)
        })
    }

    /// Returns the source whose outbox takes a retried dead letter for this queue manager, or `None` if it is
    /// for a device.
    pub(in crate::core) fn redrive_source(&self, q_mgr: QMgrName, stores: &Stores) -> Option<String> {
        let is_local = self.addressing.names.contains(&q_mgr) || self.is_device(q_mgr, stores);
        self.source_for(&q_mgr, stores)
            .or_else(|| self.addressing.default_source.clone().filter(|_| !is_local))
    }
}

/// Returns a notice for the operator if this outbox holds entries from a backup.
pub(in crate::core) fn restored_outbox_notice(source: &str, stores: &Stores) -> Option<String> {
    let count = stores.outbox.restored(source).count();
    (count > 0 && !Queue::is_name(source)).then(|| {
            format!(
                "the outbox for {source} was restored with {} that may have been put since, and waits for \
                 your decision: `mqe-gateway sources start {source} --outbox drained` discards them, `--outbox again` \
                 puts them", human::count(count, "message"))
        })
}

/// Returns the name that stands for the default source's queue manager in a dead letter, where its own is not known.
pub(crate) fn default_source_alias() -> QMgrName {
    QMgrName(Chars::truncated("SYSTEM.MQE.DEFAULT.SOURCE"))
}

/// Returns the queue manager name with which a source puts a message that is addressed to `q_mgr`.
pub(in crate::core) fn without_alias(q_mgr: QMgrName) -> QMgrName {
    if q_mgr == default_source_alias() { QMgrName::BLANK } else { q_mgr }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn targets(sources: &[(&str, &str)]) -> OutboxTargets {
        let q_mgr = |name: &str| QMgrName(Chars::truncated(name));
        OutboxTargets(sources.iter().map(|(source, name)| ((*source).to_owned(), q_mgr(name))).collect())
    }

    #[test]
    fn renamed_source_loses_old_target() {
        let configured = BTreeMap::from([("new".to_owned(), Arc::default())]);
        let targets = targets(&[("old", "HQ"), ("zold", "HQ"), ("new", "HQ")]).retain_configured(&configured);
        assert_eq!(targets.source_for(&QMgrName(Chars::truncated("HQ"))), Some("new"));
        let removed = self::targets(&[("old", "HQ")]).retain_configured(&configured);
        assert_eq!(removed.source_for(&QMgrName(Chars::truncated("HQ"))), None);
    }

    #[test]
    fn source_choice_is_stable() {
        let mut targets = targets(&[("a", "HQ")]);
        let hq = QMgrName(Chars::truncated("HQ"));
        targets.0.insert("b".to_owned(), hq);
        assert_eq!(targets.source_for(&hq), Some("a"));
    }
}
