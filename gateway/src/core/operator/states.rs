//! Derives the states of a device, and its report.

use clap::ValueEnum;
use mqe::area::{Access, Counter, Credential, DeviceView, GroupView, Role};
use mqe::{DeviceId, DeviceName};

use crate::core::event_loop::Core;
use crate::schema::{DeviceReport, DeviceState, MoveReport, Scope};

/// A scope with its groups looked up, or `None` for the whole gateway.
pub(super) struct ScopeView<'a>(Option<Vec<GroupView<'a>>>);

impl Core {
    /// Returns whether a device exists here, and is in a scope.
    pub(crate) fn is_in_scope(&self, scope: &Scope, device: &DeviceName) -> bool {
        self.stores.area.has_device(device) && self.scope_view(scope).contains(self, device)
    }

    /// A group that does not exist has no devices. It never widens a scope.
    pub(super) fn scope_view(&self, scope: &Scope) -> ScopeView<'_> {
        ScopeView(
            scope
                .is_limited()
                .then(|| scope.groups().iter().filter_map(|it| self.stores.area.group(it)).collect()),
        )
    }
}

impl ScopeView<'_> {
    pub(super) fn contains(&self, core: &Core, device: &DeviceName) -> bool {
        self.0
            .as_ref()
            .is_none_or(|groups| groups.iter().any(|group| core.stores.area.is_member(group, device)))
    }
}

/// The age of a message at which a connected device counts as stuck.
const STUCK_CONNECTED_MS: u64 = 60_000;
/// The same for an offline device. It is long, because being offline is normal.
const STUCK_OFFLINE_MS: u64 = 86_400_000;
/// The time that a device has for a message that it was sent, which may be long and on a slow link.
const CONFIRMATION_MS: u64 = 15 * 60_000;
/// The number of connections that deliver nothing after which a device counts as not receiving.
const UNSERVED_VISITS: u8 = 3;

/// The states that a device is in.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct StateSet(u32);

impl StateSet {
    pub(super) fn contains(self, state: DeviceState) -> bool {
        self.0 >> state as u32 & 1 == 1
    }

    pub(super) fn iter(self) -> impl Iterator<Item = DeviceState> {
        DeviceState::value_variants().iter().copied().filter(move |state| self.contains(*state))
    }

    fn with(self, state: DeviceState, applies: bool) -> Self {
        Self(self.0 | u32::from(applies) << state as u32)
    }
}

/// The data for a device's report. The conversion allocates much, so long lists are converted outside the core.
#[derive(Debug, Clone)]
pub(super) struct DeviceSnapshot {
    pub(super) view: DeviceView,
    pub(super) id: DeviceId,
    pub(super) states: StateSet,
}

impl Core {
    pub(super) fn device_snapshot(&self, view: DeviceView, now_ms: u64) -> DeviceSnapshot {
        let id = self.stores.area.id_of(&view.name).unwrap_or(view.name.into());
        DeviceSnapshot { id, states: self.device_states(&view, now_ms), view }
    }

    pub(super) fn device_states(&self, view: &DeviceView, now_ms: u64) -> StateSet {
        let (messages, is_connected) = (view.waiting + view.in_doubt, view.session.is_some());
        let role = view.moving.as_ref().map_or(Role::Home, |moving| moving.role);
        let is_move_blocked = view.moving.as_ref().is_some_and(|moving| moving.trouble.is_some());
        let states = StateSet::default().with(DeviceState::Waiting, messages > 0);
        if role == Role::Away {
            let is_stuck = is_move_blocked && messages > 0;
            return states
                .with(DeviceState::Moved, true)
                .with(DeviceState::Stuck, is_stuck)
                .with(DeviceState::MoveBlocked, is_stuck)
                .with(DeviceState::Attention, is_stuck);
        }

        let is_revoked = view.standing.credential == Credential::Revoked;
        let is_held = view.standing.paused || is_revoked || !view.standing.access.may_connect();
        let age_ms = view.oldest_ms.map_or(0, |at_ms| now_ms.saturating_sub(at_ms));
        let is_late = age_ms >= if is_connected { STUCK_CONNECTED_MS } else { STUCK_OFFLINE_MS };
        let is_stuck = is_move_blocked || messages > 0 && (is_held || is_late);
        let is_full = messages > 0 && {
            let policy = self.stores.area.classes().policy(&view.name);
            messages >= policy.messages_max as usize || view.bytes >= policy.bytes_max / 10 * 9
        };
        // Any client can claim a device's name, so ignore refusals while the device is connected and up to date.
        let is_refused =
            (!is_connected || messages > 0) && self.devices.refusals.prevents_delivery(&view.name);
        let lacks_token = self.lacks_token(view);
        let is_not_receiving =
            messages > 0 && !is_held && role == Role::Home && self.receives_nothing(view, age_ms, now_ms);
        // A full device loses messages, whoever holds it.
        let needs_attention =
            is_not_receiving || is_move_blocked || is_full || !is_held && (is_refused || lacks_token);
        states
            .with(DeviceState::Attention, needs_attention)
            .with(DeviceState::NotReceiving, is_not_receiving)
            .with(DeviceState::MoveBlocked, is_move_blocked)
            .with(DeviceState::Held, is_held)
            .with(DeviceState::Overdue, is_stuck && !(is_connected || is_held || needs_attention))
            .with(DeviceState::Refused, is_refused)
            .with(DeviceState::Full, is_full)
            .with(DeviceState::Stuck, is_stuck)
            .with(DeviceState::NoToken, lacks_token)
            .with(DeviceState::Connected, is_connected)
            .with(DeviceState::Offline, !is_connected)
            .with(DeviceState::NeverSeen, view.last_seen_ms.is_none() && view.incarnation.0 == 0)
            .with(DeviceState::Paused, view.standing.paused)
            .with(DeviceState::Disabled, view.standing.access != Access::Enabled)
            .with(DeviceState::Revoked, is_revoked)
            .with(DeviceState::Moving, role != Role::Home)
    }

    /// Returns whether a device whose oldest message has this age connects, and confirms none.
    fn receives_nothing(&self, view: &DeviceView, age_ms: u64, now_ms: u64) -> bool {
        let Some(visits) = self.stores.area.visits(&view.name, now_ms) else { return false };
        let is_connected = view.session.is_some();
        let waited_ms = visits.idle_ms.min(age_ms);
        if visits.unserved >= UNSERVED_VISITS && visits.idle_ms < STUCK_OFFLINE_MS {
            // Messages that are replaced or expire may never grow old.
            age_ms.max(visits.unserved_ms) >= STUCK_CONNECTED_MS
        } else if view.in_doubt > 0 {
            (is_connected || visits.is_using_http) && waited_ms >= CONFIRMATION_MS
        } else {
            // An HTTP device may send often and poll seldom.
            is_connected
                && !visits.is_using_http
                && waited_ms >= STUCK_CONNECTED_MS
                && self.stores.area.has_ready_message(&view.name)
        }
    }

    /// Returns whether a device cannot log in because it was added without a token.
    pub(super) fn lacks_token(&self, view: &DeviceView) -> bool {
        view.standing.credential == Credential::None
            && view.last_seen_ms.is_none()
            && self.stores.area.requires_token()
            && self.stores.area.classes().policy(&view.name).enrolment_key.is_none()
    }
}

impl From<DeviceSnapshot> for DeviceReport {
    fn from(DeviceSnapshot { view, id, states }: DeviceSnapshot) -> Self {
        Self {
            id: id.to_string(),
            states: states.iter().map(DeviceState::name).collect(),
            name: view.name.to_string(),
            class: view.class.clone(),
            state: view.standing.access.name().to_owned(),
            paused: view.standing.paused,
            credential: match view.standing.credential {
                Credential::None => "none",
                Credential::Token(_) if view.rotating => "rotating",
                Credential::Token(_) => "token",
                Credential::Revoked => "revoked",
            }
            .to_owned(),
            moving: view.moving.map(|moving| MoveReport {
                state: moving.role.name().to_owned(),
                gateway: moving.peer.to_string(),
                trouble: moving.trouble,
            }),
            connected: view.session.is_some(),
            last_seen_ms: view.last_seen_ms,
            oldest_ms: view.oldest_ms,
            waiting: view.waiting as u64,
            in_doubt: view.in_doubt as u64,
            bytes: view.bytes,
            incarnation: view.incarnation.0,
            counters: Counter::ALL
                .iter()
                .map(|counter| (counter.name().to_owned(), view.counters.get(*counter)))
                .collect(),
        }
    }
}
