//! Creates the area from the store's recovered state, by passing each key to the part that owns it, and changes its settings.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use mq_wire::QMgrName;
use store::{Batch, Id, OwnerId, Recovered};

use super::devices::RemovalCheck;
use super::sharding::SlotSweep;
use crate::area::Area;
use crate::area::common::{AreaSettings, Classes, DeviceNumber, FleetRules, Notices, RecoverError, keys};
use crate::area::groups::Groups;
use crate::area::messages::Messages;
use crate::area::moves::{Moves, is_locked_by_move};
use crate::area::registry::{Recipient, Registry};
use crate::area::sessions::{CREDIT_MAX, Sessions};
use crate::{DeviceName, Now, Uid};

impl Area {
    /// Recovers the area from the store. It uses the keys that start with `d`, and the messages whose owner
    /// id has the top bit set.
    pub fn new(
        mut settings: AreaSettings,
        recovered: &Recovered,
        now: Now,
        batch: &mut Batch,
    ) -> Result<Self, RecoverError> {
        // The put history covers at most `CREDIT_MAX` puts.
        settings.limits.put_credit = settings.limits.put_credit.clamp(1, CREDIT_MAX as u32);
        let settings = Arc::new(settings);
        let mut area = Self {
            registry: Registry::new(settings.clone(), now.instant),
            messages: Messages::new(settings.clone(), now),
            groups: Groups::new(settings.clone()),
            moves: Moves::new(settings.clone()),
            sessions: Sessions::default(),
            notices: Notices::default(),
            removals: RemovalCheck { cursor: DeviceNumber::NONE, due: now.instant },
            slot_sweep: SlotSweep::default(),
            stopped: BTreeMap::new(),
            settings,
        };
        let area_keys = || recovered.keyed.iter().filter(|(key, _)| key.first() == Some(&keys::AREA));
        let is_recipient = |key: &[u8]| key.starts_with(keys::DEVICE);
        let recipients = area_keys().filter(|(key, _)| is_recipient(key));
        for (key, value) in recipients.chain(area_keys().filter(|(key, _)| !is_recipient(key))) {
            area.recover_key(key, value, now)?;
        }
        let Self { registry, messages, groups, moves, sessions, .. } = &mut area;
        sessions.finish_recovery(now.wall_ms);
        // A message that was in doubt during a move may have its slot under another id.
        let was_skipped = |number, uid: Uid| {
            sessions.session(number).is_some_and(|session| session.has_skipped(uid.id))
                && moves.device_uid(number, uid) == uid
        };
        messages.recover(registry, recovered, was_skipped, batch)?;
        groups.finish_recovery(registry, messages);
        moves.finish_recovery(now, registry, messages);
        let numbers = registry.iter().map(|device| device.number);
        for number in Vec::from_iter(numbers.filter(|number| messages.mailbox(*number).in_doubt_count() > 0))
        {
            area.exchange().set_timer(number);
        }
        area.recover_stopped(recovered);
        Ok(area)
    }

    /// Applies new rules, without deleting any message or closing any session. A change to the class patterns
    /// costs a scan of all devices.
    pub fn set_rules(&mut self, rules: FleetRules) {
        self.settings = Arc::new(AreaSettings::clone(&self.settings).with_rules(rules));
        self.messages.set_settings(self.settings.clone());
        self.groups.set_settings(self.settings.clone());
        if self.registry.set_settings(self.settings.clone()) {
            self.messages.reclassify_all(&self.registry);
        }
    }

    /// Replaces the gateways to which devices can move, each with the address at which devices reach it.
    #[doc(hidden)]
    pub fn set_peers(&mut self, now: Now, peers: BTreeMap<QMgrName, String>) {
        if peers != self.settings.peers {
            self.settings = Arc::new(AreaSettings { peers, ..AreaSettings::clone(&self.settings) });
            self.messages.set_settings(self.settings.clone());
            self.moves.set_settings(now, self.settings.clone(), &self.registry, &self.messages);
        }
    }

    fn recover_key(&mut self, key: &[u8], value: &[u8], now: Now) -> Result<(), RecoverError> {
        let unreadable = |error| RecoverError::Value { key: key.to_vec(), error };
        let unknown = || RecoverError::Key { key: key.to_vec() };
        let (prefix, rest) = key.split_at_checked(2).ok_or_else(unknown)?;
        let name = || DeviceName::from_stored(rest).ok_or_else(unknown);
        match prefix {
            keys::DEVICE => return self.registry.recover_recipient(name()?, value).map_err(unreadable),
            keys::NEXT_NUMBER => return self.registry.recover_next_number(value).ok_or_else(unknown),
            keys::SHARDED => return Ok(()),
            keys::FORMER_NAME => return self.registry.recover_former(key, value).ok_or_else(unknown),
            keys::LAST_SEEN => return self.registry.last_seen.recover(key, value).ok_or_else(unknown),
            keys::GROUP_MEMBERS => return self.groups.recover(key, value).ok_or_else(unknown),
            keys::COMPLETED_MOVES => return self.moves.recover_completed(name()?, value).map_err(unreadable),
            keys::IDENTITIES
            | keys::ARRIVAL
            | keys::ORPHAN_COUNTERS
            | keys::PENDING_REPORT
            | keys::DELIVERY
            | keys::MARKS
            | keys::HAS_EXTRAS
            | keys::REQUEST => {
                return self.messages.recover_key(key, value);
            }
            _ => {}
        }
        let (number, suffix) = keys::parse_numbered(key).ok_or_else(unknown)?;
        let is_device = self.registry.get(number).ok_or_else(unknown)?.is_device();
        match prefix {
            keys::PASSWORD | keys::PREVIOUS_TOKEN | keys::ID => {
                self.registry.recover_key(prefix, number, value).ok_or_else(unknown)
            }
            keys::FAN_OUT | keys::FURTHER_FAN_OUT => {
                self.groups.recover_progress(key, number, value).ok_or_else(unknown)
            }
            keys::EARLY_COPY => {
                self.groups.recover_early_copy(Id::from_u64(suffix), number);
                Ok(())
            }
            keys::MOVE_STATE if is_device => {
                let role = self.moves.recover_state(number, value).map_err(unreadable)?;
                self.registry.set_role(number, role);
                Ok(())
            }
            keys::ALIAS => self.moves.recover_alias(number, Id::from_u64(suffix), value).map_err(unreadable),
            keys::PUTS | keys::WILL | keys::SESSION | keys::CLAIM | keys::CORRELATION => {
                self.sessions.recover_key(key, number, suffix, value, now.wall_ms)
            }
            _ => self.messages.recover_device_key(key, number, Id::from_u64(suffix), value),
        }
    }
}

/// Returns the owner ids whose messages must be passed to [`Area::new`] even if the store has a summary of
/// them. These are the devices with messages in doubt, a purge, a move or a pending report, those that
/// are never offloaded, and deleted ones that may have left a pending report.
pub fn unsettled_owners(recovered: &Recovered) -> BTreeSet<OwnerId> {
    let mut numbers = BTreeSet::new();
    let mut reporting = BTreeSet::new();
    let mut deleted_below = 0;
    for (key, value) in &recovered.keyed {
        let number = || keys::parse_numbered(key).map(|(number, _)| number);
        match key.get(..2) {
            Some(keys::MARK | keys::PURGE | keys::TOMBSTONE) => numbers.extend(number()),
            Some(keys::MOVE_STATE) if is_locked_by_move(value) => numbers.extend(number()),
            Some(keys::PENDING_REPORT) => reporting.extend(value.get(5..)),
            Some(keys::NEXT_NUMBER) => deleted_below = value[..].try_into().map_or(0, u32::from_be_bytes),
            _ => {}
        }
    }

    // A pending report has only the name of its recipient, which may have been deleted or added again since.
    let mut deleted = BTreeSet::new();
    if !reporting.is_empty() {
        deleted.extend((1..deleted_below).map(DeviceNumber));
    }
    let devices = recovered.keyed.iter().filter_map(|(key, value)| {
        let name = DeviceName::from_stored(key.strip_prefix(keys::DEVICE)?)?;
        Recipient::decode(name, value, &Classes::default()).ok()
    });
    for device in devices {
        deleted.remove(&device.number);
        if reporting.contains(device.name.trimmed()) || !device.is_device() || device.is_retiring() {
            numbers.insert(device.number);
        }
    }
    numbers.into_iter().chain(deleted).map(DeviceNumber::owner).collect()
}
