//! Remembers what the gateway last refused to each device, for `devices show` and `status`.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt;
use std::net::IpAddr;
use std::time::{Duration, Instant};

use mq_wire::Reason;
use mqe::DeviceName;
use mqe::area::AreaEffect;
use mqe::frame::{ErrorCode, Frame};

use crate::clock;
use crate::core::turn::format_time;
use crate::schema::{Advice, DeviceDiagnosis, Remedy, human};
use crate::settings::QueueAddress;

/// The maximum number of names whose last refusal is kept. It is bounded because a client can claim any name.
const REFUSALS_MAX: usize = 4_096;
/// How long `status` reports a blocked put that no device repeats.
const BLOCKED_REPORTED_FOR: Duration = Duration::from_secs(300);

/// The kind of action that the gateway refused.
#[derive(Debug, Clone, Copy)]
pub(crate) enum RefusedAction {
    Login,
    MqttConnection,
    Subscription,
    Delivery,
    Put,
    DeadLetteredPut,
    Publication,
    Will,
}

impl fmt::Display for RefusedAction {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Login => "a connection with this name",
            Self::MqttConnection => "an MQTT connection with this name",
            Self::Subscription => "a subscription",
            Self::Delivery => "a delivery",
            Self::Put => "a put",
            Self::DeadLetteredPut => "a put, which is now a dead letter,",
            Self::Publication => "a publication",
            Self::Will => "its will",
        })
    }
}

/// The descriptions of a device's last refusals, one for each direction so that neither hides the other.
#[derive(Debug, Default)]
struct LastRefusals {
    receiving: Option<String>,
    sending: Option<String>,
}

/// A put that has to wait, because its destination is full or inhibited.
#[derive(Debug)]
struct BlockedPut {
    at: Instant,
    device: DeviceName,
    to: QueueAddress,
    reason: Reason,
}

/// The most recent refusal for each device.
#[derive(Debug, Default)]
pub(in crate::core) struct RefusalLog {
    last: BTreeMap<DeviceName, LastRefusals>,
    order: VecDeque<DeviceName>,
    /// The devices that logged in with a store that the gateway does not accept. Only known devices reach
    /// that check.
    need_reset: BTreeSet<DeviceName>,
    blocked: Option<BlockedPut>,
    /// The refusals of this turn for the devices' histories, with the client's address. A later one of the same device
    /// replaces the text, because it has more detail.
    unrecorded: BTreeMap<DeviceName, (Option<IpAddr>, String)>,
}

impl RefusalLog {
    pub(in crate::core) fn record_login(&mut self, device: DeviceName, explanation: &str) {
        self.record(device, RefusedAction::Login, explanation);
    }

    pub(in crate::core) fn record(&mut self, device: DeviceName, action: RefusedAction, explanation: &str) {
        // A refused put is an event of its message.
        if !matches!(action, RefusedAction::Put | RefusedAction::DeadLetteredPut) {
            self.unrecorded.entry(device).or_default().1 = format!("{action}: {explanation}");
        }

        let last = self.last.entry(device).or_insert_with(|| {
            self.order.push_back(device);
            LastRefusals::default()
        });
        let description = match action {
            RefusedAction::Login
            | RefusedAction::MqttConnection
            | RefusedAction::Subscription
            | RefusedAction::Delivery => &mut last.receiving,
            RefusedAction::Put
            | RefusedAction::DeadLetteredPut
            | RefusedAction::Publication
            | RefusedAction::Will => &mut last.sending,
        };

        *description =
            Some(format!("{action} was refused at {}: {explanation}", format_time(clock::now().wall_ms)));
        if self.order.len() > REFUSALS_MAX
            && let Some(oldest) = self.order.pop_front()
        {
            self.last.remove(&oldest);
        }
    }

    /// Returns the refusals that the devices' histories lack.
    pub(in crate::core) fn take_unrecorded(&mut self) -> BTreeMap<DeviceName, (Option<IpAddr>, String)> {
        std::mem::take(&mut self.unrecorded)
    }

    /// Records whether a put to a destination was accepted or has to wait.
    pub(in crate::core) fn record_put(
        &mut self,
        device: DeviceName,
        to: QueueAddress,
        refusal: Option<Reason>,
    ) {
        match refusal {
            Some(reason @ (Reason::Q_FULL | Reason::PUT_INHIBITED)) => {
                let explanation =
                    format!("{reason} for {to}; the device must keep its message until it is accepted");
                self.record(device, RefusedAction::Put, &explanation);
                self.blocked = Some(BlockedPut { at: clock::instant(), device, to, reason });
            }
            Some(_) => {}
            None => drop(self.blocked.take_if(|blocked| blocked.to == to)),
        }
    }

    /// Returns the `status` line about the destination that last made a device wait.
    pub(in crate::core) fn describe_blocked_put(&self) -> Option<String> {
        let BlockedPut { at, device, to, reason } = self.blocked.as_ref()?;
        let age = clock::instant().saturating_duration_since(*at);
        (age < BLOCKED_REPORTED_FOR).then(|| {
            let remedy = match *reason {
                Reason::Q_FULL => "start the application that reads it, or raise its limit",
                _ => "enable puts to it",
            };
            format!(
                "device {device} could not send to {to} {} s ago, with reason {reason}: {remedy}",
                age.as_secs()
            )
        })
    }

    /// Records the outcome of a HELLO on a connection.
    pub(in crate::core) fn record_login_outcome(
        &mut self,
        device: DeviceName,
        address: Option<IpAddr>,
        login_conn: mqe::ConnId,
        effects: &[AreaEffect],
    ) {
        for effect in effects {
            match effect {
                AreaEffect::Frame { conn, frame: Frame::Redirect { .. }, .. } if *conn == login_conn => {
                    // The ERROR frame that follows a redirect is not a refusal.
                    self.last.get_mut(&device).map(std::mem::take);
                    return;
                }
                AreaEffect::Frame { conn, frame: Frame::Error { code, text, .. }, .. }
                    if *conn == login_conn =>
                {
                    if *code == ErrorCode::INCARNATION {
                        self.need_reset.insert(device);
                    }
                    self.record_login(device, text);
                    self.unrecorded.entry(device).or_default().0 = address;
                }
                AreaEffect::Frame { frame: Frame::Welcome(_), .. } => {
                    self.clear_reset_needed(&device);
                    _ = self.last.get_mut(&device).map(std::mem::take);
                }
                _ => {}
            }
        }
    }

    /// Records that a device does not need a reset.
    pub(in crate::core) fn clear_reset_needed(&mut self, device: &DeviceName) {
        self.need_reset.remove(device);
    }

    /// Returns the `status` line about devices that stay locked out until an operator acts.
    pub(in crate::core) fn describe_lockouts(&self) -> Option<Advice> {
        const LISTED_DEVICES_MAX: usize = 20;
        let names: Vec<String> =
            self.need_reset.iter().take(LISTED_DEVICES_MAX).map(ToString::to_string).collect();
        let count = self.need_reset.len();
        let more = if count > LISTED_DEVICES_MAX { " ..." } else { "" };
        let refused = human::count_with(count, "device was", "devices were");
        let fact = format!("{refused} refused because of stored state that does not match the gateway's");
        let remedy = Remedy::ResetDevices { devices: names.join(" ") + more };
        (count > 0).then(|| remedy.advise(fact, "; readmit with ", ", or with --file"))
    }

    /// Returns whether a device's last refusal keeps it from receiving messages.
    pub(in crate::core) fn prevents_delivery(&self, device: &DeviceName) -> bool {
        self.describe(device).is_some() || self.need_reset.contains(device)
    }

    /// Describes the last refused login, subscription or delivery.
    pub(in crate::core) fn describe(&self, device: &DeviceName) -> Option<&str> {
        self.last.get(device)?.receiving.as_deref()
    }

    pub(in crate::core) fn add_finding(&self, device: &DeviceName, found: &mut DeviceDiagnosis) {
        match self.describe(device) {
            Some(text) if self.need_reset.contains(device) => {
                let remedy = Remedy::ResetDevice { device: device.to_string() };
                found.obstacle("needs-reset", remedy.advise(text, "; ", " readmits it"));
            }
            Some(text) => found.obstacle("refused", text),
            None => {}
        }
        if let Some(text) = self.last.get(device).and_then(|last| last.sending.as_deref()) {
            found.note("refused", text);
        }
    }
}
