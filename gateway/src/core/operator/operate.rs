//! Operator operations on devices and parked messages, and the core's part of `route`.

use mq_wire::{QMgrName, QName, Reason};
use mqe::DeviceName;
use mqe::area::{DeviceView, MoveView, Role};
use qmgr::RouteOutcome;
use store::Id;

use crate::core::command::StateMutation;
use crate::core::event_loop::{Core, Turn};
use crate::core::{OperationError, OperationResult};
use crate::schema::{ParkAct, ParkedReport};

/// The maximum number of parked messages that one command purges or retries.
pub(super) const PURGE_MAX: u64 = 10_000;

impl Core {
    pub(crate) fn parked_reports(&self) -> Vec<ParkedReport> {
        let report = |view: mqe::area::ParkedView| ParkedReport {
            device: view.device.to_string(),
            messages: view.messages as u64,
            bytes: view.bytes,
            oldest_ms: view.oldest_ms,
            problem: self.is_gateway_name(&view.device).then(|| self.unroutable_parked_problem()).flatten(),
        };
        self.area.parked().map(report).collect()
    }

    /// Runs an operation, and logs its effects.
    pub(in crate::core) fn run_operation(
        &mut self,
        change: StateMutation,
        turn: &mut Turn,
    ) -> OperationResult {
        let done = (change.0)(self, turn)?;
        for line in &done {
            tracing::info!(what = line, "operator action");
        }
        Ok(done)
    }

    pub(crate) fn reset_device(&mut self, device: &str, turn: &mut Turn) -> OperationResult {
        let device = self.resolve_device(device)?;
        self.area.reset_device(&device, &mut turn.batch)?;
        self.inspector.refusals.clear_reset_needed(&device);
        Ok(vec![format!("the next login of device {device} will be accepted with a new incarnation")])
    }

    /// Releases or purges the messages parked for one device, or for all.
    pub(crate) fn release_or_purge_parked(
        &mut self,
        action: ParkAct,
        device: Option<&str>,
        turn: &mut Turn,
    ) -> OperationResult {
        let devices = match device {
            Some(device) => vec![self.resolve_device(device)?],
            None => self.area.parked().map(|view| view.device).collect(),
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
        if self.outbox.lane(source, id).is_none() {
            return Err(OperationError::UnknownEntry { outbox: source.to_owned(), id });
        }
        if !self.process.damaged.contains_key(&id) {
            return Err(OperationError::EntryNotDamaged(id));
        }
        Ok(id)
    }

    /// Deletes an unreadable outbox entry, so that the entries after it can be put.
    pub(crate) fn drop_entry(&mut self, source: &str, entry: &str, turn: &mut Turn) -> OperationResult {
        let id = self.damaged_entry(source, entry)?;
        let damage = self.process.damaged.remove(&id);
        let device = self.area.device_awaiting_entry(id);
        self.refuse_entry(source, id, Reason::OBJECT_DAMAGED, turn);
        self.wake_outboxes([source.to_owned()].into());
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
        let is_redrive = action == ParkAct::Release && self.is_gateway_name(device);
        if action == ParkAct::Release && !is_redrive {
            let messages = self.area.park_release(device, &mut turn.batch).map_err(not_parked)?;
            return Ok(format!("device {device} is registered and has {messages} messages waiting"));
        }
        let mut count = 0;
        loop {
            let step = match is_redrive {
                true => self.area.park_redrive(turn.mqe_now(), device, &mut turn.batch),
                false => self.area.park_purge(device, &mut turn.batch),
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
                        "{count} messages parked under the gateway's name will be retried at their \
                         original destinations{more}"
                    ),
                    false => format!("{count} messages for device {device} were purged{more}"),
                });
            }
        }
    }

    /// Returns whether this is one of the gateway's names. Messages that match no device are parked under the
    /// first of them.
    pub(in crate::core) fn is_gateway_name(&self, device: &DeviceName) -> bool {
        self.context.names.contains(&device.queue_manager())
    }

    /// Describes what would happen to a message for a device.
    pub(crate) fn describe_device_route(&self, device: &DeviceName) -> String {
        if device.is_class() {
            return match self
                .area
                .classes()
                .index_of_address(device)
                .and_then(|at| self.area.class_usage().nth(at))
            {
                Some((class, usage)) => {
                    format!("class {} has {} devices; each gets a copy", class.name, usage.devices)
                }
                None => format!("{device} does not match any class: undelivered"),
            };
        }
        match self.area.device(device) {
            Some(DeviceView { moving: Some(MoveView { role: Role::Away, peer, .. }), .. }) => {
                format!("device {device} was moved to gateway {peer}: the message is forwarded there")
            }
            Some(view) if !view.standing.access.takes_messages() => format!(
                "device {device} is {} and does not accept messages: undelivered",
                view.standing.access.name()
            ),
            Some(view) => format!("device {device} is known and has {} messages waiting", view.waiting),
            None if self.area.may_enrol(device) => {
                format!("device {device} is unknown and will be created by its first message")
            }
            None => format!("device {device} is unknown and no onboarding rule admits it: undelivered"),
        }
    }

    /// Describes what would happen to a message for one of the gateway's own queues.
    pub(crate) fn describe_gateway_queue_route(&self, queue: &QName) -> String {
        if let Some((device, queue)) = self.tokens.find(queue) {
            return format!("the address is a reply token for queue {queue} of device {device}");
        }
        match self.queue_manager.explain_route(*queue, QMgrName::BLANK).outcome {
            RouteOutcome::Local { queue } => {
                format!("the message is for the gateway's own local queue {queue}")
            }
            _ => format!(
                "the message is for the gateway itself, which has no local queue {queue}: undelivered"
            ),
        }
    }
}
