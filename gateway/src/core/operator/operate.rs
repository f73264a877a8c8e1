//! An operator's operations on the core's state, and the reasons why one is refused.

use mq_wire::{NameError, Reason};
use mqe::area::{AdoptError, GroupError, MoveError, OnboardError, TrackingError};
use mqe::{DeviceId, DeviceName, InvalidDeviceId};
use store::{Id, IdError};
use user_input::CappedErrors;

use crate::core::command::StateMutation;
use crate::core::event_loop::Core;
use crate::core::exit_state::KeyRange;
use crate::core::outboxes::undelivered::refuse_entry;
use crate::core::turn::Turn;
use crate::schema::{GROUP_CHANGE_DEVICES_MAX, ParkAct, ParkedReport, Problem, human};
use crate::settings::InvalidGroupName;

/// The maximum number of parked messages that one command purges or retries.
pub(super) const PURGE_MAX: u64 = 10_000;

/// A sentence for each effect of an operation, or the reason why nothing was done.
pub(crate) type OperationResult = Result<Vec<String>, OperationError>;

#[derive(Debug, thiserror::Error)]
pub(crate) enum OperationError {
    #[error(transparent)]
    Registry(#[from] OnboardError),
    #[error(transparent)]
    Move(#[from] MoveError),
    #[error(transparent)]
    Adopt(#[from] AdoptError),
    #[error("{text}: {error}")]
    InvalidDevice { text: String, error: InvalidDeviceId },
    #[error("{text}: {error}")]
    InvalidPeer { text: String, error: NameError },
    #[error("{text}: {error}")]
    InvalidEntry { text: String, error: IdError },
    #[error("{id} has the MQ name {}, which belongs to device {owner}", id.name())]
    NameTaken { id: DeviceId, owner: Box<DeviceId> },
    #[error("{0} is a name of the gateway and cannot be used for a device")]
    GatewayName(DeviceName),
    #[error("device {0} belongs to another member, or its slot is moving; run the command at the hub")]
    OtherMember(DeviceName),
    #[error("a sharded gateway places its devices by their names; use `members add` and `members drain`")]
    Sharded,
    #[error("device {0} already has a token or password; use `devices rotate` to replace it")]
    HasToken(DeviceName),
    #[error("device {0} is revoked; use `devices rotate` to issue a new token")]
    Revoked(DeviceName),
    #[error(
        "device {0} has a token or is revoked, and a password cannot replace that; leave it out, for example with --skip"
    )]
    NotAPassword(DeviceName),
    #[error("device {0}: {1}")]
    InvalidHash(DeviceName, crate::users::HashError),
    #[error("the mirrored store cannot hold passwords yet; upgrade every node and run `ha upgrade`")]
    PasswordsNeedUpgrade,
    #[error("device {0} is listed twice")]
    ListedTwice(String),
    #[error("device {0}: token_sha256 is not 64 or 32 hexadecimal digits")]
    InvalidDigest(String),
    #[error(
        "message {msg_id} is not current for a group of device {device}; see `deliveries list --current`"
    )]
    NotCurrent { msg_id: mq_wire::MsgId, device: DeviceName },
    #[error("the delivery delay of message {0} has just ended; cancel it again")]
    NoLongerDelayed(mq_wire::MsgId),
    #[error(
        "no device has a failed or missing result for message {0}; to send a dead letter again, use `dead-letters retry`; a discarded copy needs a new put"
    )]
    NothingToRetry(mq_wire::MsgId),
    #[error(
        "the devices at which message {0} has failed have left its group, have been at a peer, or have been sent another version since; to end a pause, use `deliveries resume`"
    )]
    FailuresSuperseded(mq_wire::MsgId),
    #[error(
        "no device here has a failed or missing result for message {0}, and one that has moved to a peer is not retried; use `deliveries resend` there, and to end a pause, `deliveries resume` here"
    )]
    FailuresMoved(mq_wire::MsgId),
    #[error(
        "the devices whose failures count for message {0} have moved with their copies to or from a peer, and are not retried; put the message again for them, and to end a pause, use `deliveries resume`"
    )]
    FailuresBrought(mq_wire::MsgId),
    #[error(
        "device {device} has yet to be forwarded message {msg_id}, whose rollout is paused: resume or cancel that first, or remove the device in mode purge"
    )]
    WithheldCopy { device: DeviceName, msg_id: mq_wire::MsgId },
    #[error("nothing is parked for device {0}")]
    NothingParked(DeviceName),
    #[error(
        "device {device} still has {}: remove it in mode return or purge",
        human::count(messages, "scheduled message")
    )]
    HasScheduled { device: DeviceName, messages: usize },
    #[error(
        "device {device} still has {} here: first run `devices move {device} --scheduled`",
        human::count(messages, "scheduled message")
    )]
    MovedWithoutScheduled { device: DeviceName, messages: usize },
    #[error("device {0} is not known here, or has not moved to another gateway")]
    NotMoved(DeviceName),
    #[error("the outbox for {outbox} has no entry {id}")]
    UnknownEntry { outbox: String, id: Id },
    #[error("entry {0} is not known to be damaged; it will be put when its queue manager accepts it")]
    EntryNotDamaged(Id),
    #[error("device {0} is listed but is being removed; `devices enable` cancels the removal")]
    ListedWhileRemoving(DeviceName),
    #[error("device {0} is no longer listed; use `reload --remove-unlisted MODE` to remove it")]
    Unlisted(DeviceName),
    #[error(
        "a message to class {0} is being copied; change class names and patterns after `status` shows that \
         copying has finished"
    )]
    FanOutInProgress(String),
    #[error(
        "a message to {0} is being copied; change its pattern after `groups list` shows that copying has finished"
    )]
    GroupInUse(DeviceName),
    #[error(transparent)]
    InvalidGroup(#[from] InvalidGroupName),
    #[error(transparent)]
    Group(#[from] GroupError),
    #[error(transparent)]
    Tracking(#[from] TrackingError),
    #[error(transparent)]
    Members(#[from] CappedErrors),
    #[error("one operation on a group can list at most {GROUP_CHANGE_DEVICES_MAX} devices")]
    TooManyDevices,
    #[error("{}", .0.iter().map(ToString::to_string).collect::<Vec<_>>().join("\n"))]
    Several(Vec<OperationError>),
}

impl From<OperationError> for Problem {
    fn from(error: OperationError) -> Self {
        Self::refused(error)
    }
}

impl Core {
    pub(crate) fn parked_reports(&self) -> Vec<ParkedReport> {
        let report = |view: mqe::area::ParkedView| {
            let advice = if self.placement.is_gateway_name(&view.device) {
                self.unroutable_parked_problem()
            } else {
                None
            };
            ParkedReport {
                device: view.device.to_string(),
                messages: view.messages as u64,
                bytes: view.bytes,
                oldest_ms: view.oldest_ms,
                problem: advice.as_ref().map(|advice| advice.text.clone()),
                advice,
            }
        };
        self.stores.area.parked().map(report).collect()
    }

    /// Runs an operation, and logs its effects.
    pub(crate) fn run_operation(&mut self, change: StateMutation, turn: &mut Turn) -> OperationResult {
        let done = Vec::from_iter((change.0)(self, turn)?.iter().map(|line| self.with_device_ids(line)));
        for line in &done {
            tracing::info!(what = line, "operator action");
        }
        Ok(done)
    }

    pub(crate) fn reset_device(&mut self, device: &str, turn: &mut Turn) -> OperationResult {
        let device = self.resolve_device(device)?;
        self.stores.area.reset_device(&device, &mut turn.batch)?;
        self.devices.refusals.clear_reset_needed(&device);
        Ok(vec![format!("the next login of device {device} will be accepted, whatever state it has stored")])
    }

    /// Releases or purges the messages parked for one device, or for all.
    pub(crate) fn apply_park_command(
        &mut self,
        action: ParkAct,
        device: Option<&str>,
        turn: &mut Turn,
    ) -> OperationResult {
        let devices = match device {
            Some(device) => vec![self.resolve_device(device)?],
            None => self.stores.area.parked().map(|view| view.device).collect(),
        };
        let mut done = Vec::new();
        for device in devices {
            done.push(self.apply_park_action(action, &device, turn)?);
            done.extend(self.missing_token_warning(&device));
        }
        Ok(done)
    }

    /// Returns the id of an outbox entry that may be dropped. Only one that cannot be read qualifies.
    pub(super) fn damaged_entry(&self, source: &str, entry: &str) -> Result<Id, OperationError> {
        let id: Id =
            entry.parse().map_err(|error| OperationError::InvalidEntry { text: entry.to_owned(), error })?;
        if self.stores.outbox.lane(source, id).is_none() {
            return Err(OperationError::UnknownEntry { outbox: source.to_owned(), id });
        }
        if !self.storage.damaged().contains_key(&id) {
            return Err(OperationError::EntryNotDamaged(id));
        }
        Ok(id)
    }

    /// Deletes an unreadable outbox entry, so that the entries after it can be put.
    pub(crate) fn drop_entry(&mut self, source: &str, entry: &str, turn: &mut Turn) -> OperationResult {
        let id = self.damaged_entry(source, entry)?;
        let damage = self.storage.forget_damaged(id);
        let device = self.stores.area.device_awaiting_entry(id);
        refuse_entry(source, id, Reason::OBJECT_DAMAGED, &mut self.stores, turn);
        self.stores.readers.wake(source);
        let notified =
            device.map_or_else(String::new, |device| format!("; device {device} will be notified"));
        // Keep a record of the loss in the log.
        tracing::warn!(source, %id, ?device, why = damage, "outbox entry dropped; its message is lost");
        Ok(vec![format!(
            "entry {id} of the outbox for {source} was dropped and its message is lost{notified}"
        )])
    }

    fn apply_park_action(
        &mut self,
        action: ParkAct,
        device: &DeviceName,
        turn: &mut Turn,
    ) -> Result<String, OperationError> {
        let not_parked = |_| OperationError::NothingParked(*device);
        let is_redrive = action == ParkAct::Release && self.placement.is_gateway_name(device);
        if action == ParkAct::Release && !is_redrive {
            let messages = self.stores.area.park_release(device, &mut turn.batch).map_err(not_parked)?;
            return Ok(format!(
                "device {device} is added and has {} waiting",
                human::count(messages, "message")
            ));
        }

        let mut count = 0;
        loop {
            let step = match is_redrive {
                true => self.stores.area.park_redrive(turn.mqe_now(), device, &mut turn.batch),
                false => self.stores.area.park_purge(device, &mut turn.batch),
            };
            let step = step.map_err(not_parked)?;
            count += step;
            if count == 0 {
                return Err(OperationError::NothingParked(*device));
            }

            if step == 0 || count >= PURGE_MAX {
                let more = if step == 0 { "" } else { "; more remain, so run the command again" };
                return Ok(match is_redrive {
                    true => format!(
                        "{} parked under the gateway's name will be retried as \
                         originally addressed{more}",
                        human::count(count, "message")
                    ),
                    false => format!("purged {} for device {device}{more}", human::count(count, "message")),
                });
            }
        }
    }

    pub(crate) fn clear_exit_state(
        &mut self,
        exit: &str,
        range: &KeyRange,
        turn: &mut Turn,
    ) -> (u64, Option<Vec<u8>>) {
        let mut claims = Vec::new();
        let cleared =
            self.stores.exit_state.clear(exit, range, &mut claims, turn.now.wall_ms, &mut turn.batch);
        self.placement.share_removed_claims(claims, &mut self.stores, turn);
        cleared
    }

    /// Replaces the name after each word "device" with its id. An MQ address keeps the name.
    pub(crate) fn with_device_ids(&self, text: &str) -> String {
        const WORD: &str = "device ";
        let mut parts = text.split(WORD);
        let mut shown = parts.next().unwrap_or_default().to_owned();
        for part in parts {
            let (name, rest) = part.split_at(part.find([' ', ',', ';', ':', ')']).unwrap_or(part.len()));
            // Only a name with `_` can stand for another id.
            let id = Some(name)
                .filter(|name| name.contains('_'))
                .and_then(|name| self.stores.distinct_id(&name.parse().ok()?));
            shown.extend([WORD, id.as_deref().unwrap_or(name), rest]);
        }
        shown
    }
}
