//! Answers the questions of connections, sources and exits about the core's state.

use mqe::area::{Credential, LoginClientInfo, TotalLimits, Usage};
use mqe::frame::Hello;
use mqe::{ConnId, DeviceName};
use mqsc::{Kinds, Name};
use store::Id;

use crate::core::event_loop::Core;

impl Core {
    pub(crate) fn find_object_ignoring_case(&self, kinds: Kinds, name: Name) -> Option<Name> {
        self.stores.queue_manager.name_in_other_case(kinds, name)
    }

    pub(crate) fn total_limits(&self) -> TotalLimits {
        self.stores.area.total_limits()
    }

    pub(crate) fn has_room(&self, needed: Usage) -> bool {
        self.stores.area.has_room(needed)
    }

    pub(crate) fn is_downloading(&self, device: &DeviceName, id: Id) -> bool {
        self.stores.area.downloads(device).0.iter().any(|download| download.id == id)
    }

    pub(crate) fn is_out_of_guesses(&self, device: &DeviceName, caller: LoginClientInfo) -> bool {
        self.stores.area.is_out_of_guesses(device, caller)
    }

    pub(crate) fn accepts_credentials(&self, hello: &Hello, caller: LoginClientInfo) -> bool {
        self.stores.area.accepts_credentials(hello, caller)
    }

    /// Returns a device's class and groups, for an exit.
    pub(crate) fn device_info(&self, name: &DeviceName) -> mqe_exits::DeviceInfo {
        let (area, mut info) = (&self.stores.area, mqe_exits::DeviceInfo::default());
        info.is_known = area.has_device(name);
        info.class = area.classes().class_for(name).map(|class| class.name.clone());
        let groups =
            area.groups_of(name).chain(area.groups().filter(|group| !info.is_known && group.matches(name)));
        let groups = groups.filter(|group| group.class.is_none() && !group.is_all_devices());
        info.groups = groups.map(|group| group.address.group_name().to_owned()).collect();
        info
    }

    /// Returns whether a device has been sent a message that it has not settled.
    pub(crate) fn has_unsettled(&self, name: &DeviceName) -> bool {
        self.stores.area.device(name).is_some_and(|device| device.in_doubt > 0)
    }

    /// Returns whether a device has a message that is suspected of being poison.
    pub(crate) fn has_suspect(&self, name: &DeviceName) -> bool {
        self.stores.area.first_suspect(name).is_some()
    }

    /// Returns how many more deliveries of a device's suspect may fail, or `None` if there is no limit.
    pub(crate) fn failures_left(&self, name: &DeviceName) -> Option<u8> {
        let limit = self.placement.rules(name, &self.stores).deliveries_max;
        let failures =
            self.stores.area.first_suspect(name).map_or(0, |suspect| suspect.failures.unwrap_or(limit));
        (limit > 0).then(|| limit.saturating_sub(failures))
    }

    /// Returns a page with at most one member of a group, or `None` if there is no such group.
    pub(crate) fn next_member(
        &self,
        group: &DeviceName,
        after: Option<DeviceName>,
    ) -> Option<mqe::area::MemberPage> {
        Some(self.stores.area.members(&self.stores.area.group(group)?, after, 1))
    }

    pub(crate) fn mqtt_session(&self, device: &DeviceName) -> Option<mqe::area::MqttSessionView> {
        self.stores.area.mqtt_session(device)
    }

    /// Returns whether a login without a certificate must have a token or password.
    pub(crate) fn needs_token(&self, device: &DeviceName) -> bool {
        let credential = self.stores.area.access_state(device).map(|(_, state)| state.credential);
        self.stores.area.requires_token()
            || matches!(credential, Ok(Credential::Token(_) | Credential::Revoked))
    }

    /// Returns the incarnation under which a connection's puts are numbered.
    pub(crate) fn put_incarnation(&self, conn: ConnId) -> mqe::Incarnation {
        self.stores.area.put_incarnation(conn).unwrap_or(mqe::Incarnation(0))
    }
}
