//! The registry: the recipients of messages, and the identity, credentials and access state of each device.

mod access;
mod directory;
mod enrolment;
mod identity;
mod last_seen;
mod login;
mod ownership;
mod passwords;
mod presence;
mod recipient;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::ops::Deref;
use std::sync::Arc;
use std::time::Instant;

use store::{Commit, Position};

use crate::area::common::{AreaSettings, DeviceNumber, OnboardError, TokenDigest, keys};
use crate::{DecodeError, DeviceId, DeviceName};
pub(crate) use access::export_has_password;
pub use access::{Access, AccessState, Credential};
use directory::Directory;
pub(crate) use enrolment::EnrolError;
use last_seen::LastSeen;
pub(crate) use login::Authentication;
pub use login::LoginClientInfo;
use login::LoginPeriod;
pub(crate) use ownership::Departure;
use ownership::Ownership;
pub use ownership::SlotRules;
pub(crate) use passwords::Password;
use presence::PresenceChanges;
pub use presence::{DevicePresence, DisconnectReason};
pub use recipient::Role;
pub(crate) use recipient::{Device, Kind, Recipient};

const NEWCOMERS_MAX: usize = 16_384;

/// The recipients. Each method that changes stored state adds the change to the commit that it is given.
#[derive(Debug)]
pub(crate) struct Registry {
    settings: Arc<AreaSettings>,
    directory: Directory,
    next_number: DeviceNumber,
    census: Census,
    ownership: Ownership,
    login_period: LoginPeriod,
    /// Previous tokens, each valid until its device first uses the new one.
    previous_tokens: BTreeMap<DeviceNumber, TokenDigest>,
    passwords: BTreeMap<DeviceNumber, Password>,
    /// The device ids that differ from their device's name.
    bound_ids: BTreeMap<DeviceNumber, DeviceId>,
    /// The address of each device's last login. Not stored.
    addresses: BTreeMap<DeviceNumber, IpAddr>,
    pub(crate) presence_changes: PresenceChanges,
    /// The devices that may have become members of groups since the last check, up to a limit.
    newcomers: Vec<DeviceNumber>,
    pub(crate) last_seen: LastSeen,
    /// A position at or after the last change to any device's access state, or `None` if it has not been
    /// determined yet.
    last_access_change: Option<Position>,
}

/// The counts and sets that are derived from the recipients.
#[derive(Debug, Default)]
pub(crate) struct Census {
    pub(crate) groups: BTreeSet<DeviceNumber>,
    pub(crate) parked: BTreeSet<DeviceNumber>,
    /// The devices that are being removed.
    pub(crate) retiring: BTreeSet<DeviceNumber>,
    pub(crate) devices: usize,
    auto_enrolled: u32,
    /// The number of devices that no move holds, by the index of their class.
    served: BTreeMap<Option<usize>, u64>,
}

impl Census {
    /// Returns the number of devices that no move holds, in one class or in total.
    pub(crate) fn served(&self, class: Option<usize>) -> u64 {
        match class {
            Some(_) => self.served.get(&class).copied().unwrap_or(0),
            None => self.served.values().sum(),
        }
    }

    /// Adds a recipient, or removes it.
    fn count(&mut self, recipient: &Recipient, is_added: bool) {
        let change: i8 = if is_added { 1 } else { -1 };
        let set = match &recipient.kind {
            Kind::Group => &mut self.groups,
            Kind::Parked => &mut self.parked,
            Kind::Device(device) => {
                self.devices = self.devices.wrapping_add_signed(change.into());
                if !device.is_listed {
                    self.auto_enrolled = self.auto_enrolled.wrapping_add_signed(change.into());
                }
                if !recipient.is_held() {
                    let served = self.served.entry(recipient.class()).or_default();
                    *served = served.wrapping_add_signed(change.into());
                }
                if !device.state.access.is_retiring() {
                    return;
                }
                &mut self.retiring
            }
        };
        if is_added {
            set.insert(recipient.number);
        } else {
            set.remove(&recipient.number);
        }
    }
}

impl Registry {
    pub(crate) fn new(settings: Arc<AreaSettings>, now: Instant) -> Self {
        Self {
            settings,
            directory: Directory::default(),
            next_number: DeviceNumber(1),
            census: Census::default(),
            ownership: Ownership::default(),
            login_period: LoginPeriod::new(now),
            previous_tokens: BTreeMap::new(),
            passwords: BTreeMap::new(),
            bound_ids: BTreeMap::new(),
            addresses: BTreeMap::new(),
            presence_changes: PresenceChanges::default(),
            newcomers: Vec::new(),
            last_seen: LastSeen::default(),
            last_access_change: None,
        }
    }

    /// Applies new settings. Returns whether the class patterns have changed, which costs a scan of all devices.
    pub(crate) fn set_settings(&mut self, settings: Arc<AreaSettings>) -> bool {
        let patterns = |settings: &AreaSettings| {
            Vec::from_iter(settings.classes.named.iter().map(|class| class.pattern.clone()))
        };
        let has_changed = patterns(&self.settings) != patterns(&settings);
        self.settings = settings;
        if has_changed {
            self.census = Census::default();
            for recipient in self.directory.iter_mut() {
                recipient.classify(&self.settings.classes);
                self.census.count(recipient, true);
            }
        }
        has_changed
    }

    pub(crate) fn census(&self) -> &Census {
        &self.census
    }

    pub(crate) fn next_number(&self) -> DeviceNumber {
        self.next_number
    }

    /// Returns a device or group. A name with parked messages is unknown.
    pub(crate) fn known(&self, name: &DeviceName) -> Result<&Recipient, OnboardError> {
        self.find(name).filter(|found| !found.is_parked()).ok_or(OnboardError::Unknown { device: *name })
    }

    /// Returns the number of a device, but not of a group.
    pub(crate) fn device_number(&self, name: &DeviceName) -> Option<DeviceNumber> {
        self.find(name).filter(|found| found.is_device()).map(|found| found.number)
    }

    /// Returns the device with a number that a connection, a move or [`Self::device_number`] has supplied.
    pub(crate) fn device(&self, number: DeviceNumber) -> &Device {
        match &self[number].kind {
            Kind::Device(device) => device,
            kind => unreachable!("{number:?} is not a device, but {kind:?}"),
        }
    }

    /// Changes a device, and saves its record.
    pub(crate) fn update(
        &mut self,
        number: DeviceNumber,
        commit: &mut Commit,
        change: impl FnOnce(&mut Device),
    ) {
        self.change_device(number, change);
        self[number].save(commit);
    }

    /// Sets this gateway's role for a device. The role is stored with the move.
    pub(crate) fn set_role(&mut self, number: DeviceNumber, role: Role) {
        if self[number].role().belongs_to_peer() != role.belongs_to_peer() {
            self.presence_changes.push(number, None);
        }
        self.change_device(number, |device| device.role = role);
    }

    /// Returns a recipient that does not exist until [`Self::create`]. It has the number of the name's parked messages, if
    /// there are any.
    pub(crate) fn propose(&self, name: DeviceName, kind: Kind) -> Recipient {
        let number = self.find(&name).map_or(self.next_number, |parked| parked.number);
        Recipient::new(name, number, kind, &self.settings.classes)
    }

    /// Stores a recipient from [`Self::propose`].
    pub(crate) fn create(&mut self, recipient: Recipient, commit: &mut Commit) {
        recipient.save(commit);
        self.presence_changes.push(recipient.number, None);
        self.add_newcomer(recipient.number);
        self.insert(recipient);
    }

    pub(crate) fn has_newcomers(&self) -> bool {
        !self.newcomers.is_empty()
    }

    /// Returns the devices that may have become members of groups since the last call, or `None` if there were too many.
    pub(crate) fn take_newcomers(&mut self) -> Option<Vec<DeviceNumber>> {
        Some(std::mem::take(&mut self.newcomers)).filter(|newcomers| newcomers.len() < NEWCOMERS_MAX)
    }

    fn add_newcomer(&mut self, number: DeviceNumber) {
        if self.newcomers.len() < NEWCOMERS_MAX {
            self.newcomers.push(number);
        }
    }

    /// Deletes a recipient with its credentials.
    pub(crate) fn remove(&mut self, number: DeviceNumber, commit: &mut Commit) {
        let Some(recipient) = self.directory.remove(number) else { return };
        self.census.count(&recipient, false);
        commit.remove(keys::device(&recipient.name));
        // Store the next number so that this one is never reused, because old journal records still refer to
        // it.
        commit.set(keys::NEXT_NUMBER, self.next_number.to_be_bytes().to_vec());
        self.set_previous_token(number, None, commit);
        self.remove_password(number, commit);
        self.set_id(number, None, commit);
        self.addresses.remove(&number);
        self.last_seen.remove(number);
        if recipient.is_device() {
            self.presence_changes.push(number, None);
        }
    }

    /// Restores a recipient's record.
    pub(crate) fn recover_recipient(&mut self, name: DeviceName, value: &[u8]) -> Result<(), DecodeError> {
        self.insert(Recipient::decode(name, value, &self.settings.classes)?);
        Ok(())
    }

    pub(crate) fn recover_next_number(&mut self, value: &[u8]) -> Option<()> {
        self.next_number = self.next_number.max(DeviceNumber(u32::from_be_bytes(value.try_into().ok()?)));
        Some(())
    }

    /// Restores one of a device's keys. Returns `None` if it is malformed.
    pub(crate) fn recover_key(&mut self, prefix: &[u8], number: DeviceNumber, value: &[u8]) -> Option<()> {
        match prefix {
            keys::PASSWORD => _ = self.passwords.insert(number, Password::from_stored(value)?),
            keys::PREVIOUS_TOKEN => {
                _ = self.previous_tokens.insert(number, TokenDigest(value.try_into().ok()?));
            }
            _ => _ = self.bound_ids.insert(number, keys::decode_id(value)?),
        }
        Some(())
    }

    fn insert(&mut self, recipient: Recipient) {
        self.next_number = self.next_number.max(recipient.number.next());
        if let Some(parked) = self.directory.get(recipient.number) {
            self.census.count(parked, false);
        }
        self.census.count(&recipient, true);
        self.directory.insert(recipient);
    }

    fn change_device(&mut self, number: DeviceNumber, change: impl FnOnce(&mut Device)) {
        let recipient = self.directory.get_mut(number);
        let is_served = |recipient: &Recipient| recipient.belongs_here() && !recipient.is_retiring();
        let was_served = is_served(recipient);
        self.census.count(recipient, false);
        match &mut recipient.kind {
            Kind::Device(device) => change(device),
            kind => unreachable!("{number:?} is not a device, but {kind:?}"),
        }
        self.census.count(recipient, true);
        if !was_served && is_served(recipient) {
            self.add_newcomer(number);
        }
    }
}

impl Deref for Registry {
    type Target = Directory;

    fn deref(&self) -> &Directory {
        &self.directory
    }
}
