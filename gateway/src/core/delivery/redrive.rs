//! Lets dead-letter handlers reach the destinations that only the gateway knows: devices, and the queue
//! managers of its sources.
//!
//! A handler retries a dead letter with an ordinary MQPUT1 that passes the message's context. The embedded
//! queue manager cannot resolve these destinations, so an administrator's put of that kind is diverted to one
//! transmission queue. A dedicated source drains that queue in every configuration, which keeps the retry
//! exactly-once and the same for `re-drive` and `runmqdlq`.

use mq_wire::{Chars, OpenOptions, PutOptions, QMgrName, QName, Reason};
use mqe::outbox::{EntryKind, OutboxEntry};
use mqe::{DeviceMessage, DeviceName};
use qmgr::{CallExtras, CallId, ConnId, RouteOutcome, Verb};
use store::UnitId;

use super::dead_letter::keep_shared;
use crate::core::effects::is_async_put;
use crate::core::event_loop::{Core, Turn};

const QUEUE: &str = "SYSTEM.MQE.REDRIVE.QUEUE";

/// Returns the name of the transmission queue for retried dead letters. The queue is defined on first use.
pub(crate) fn redrive_queue() -> QName {
    QName(Chars::truncated(QUEUE))
}

impl Core {
    /// Applies an MQI call from a client.
    pub(in crate::core) fn handle_mq_call(
        &mut self,
        conn: ConnId,
        call: CallId,
        verb: Verb,
        extras: CallExtras,
        turn: &mut Turn,
    ) {
        if is_async_put(&verb) {
            turn.async_puts.insert((conn, call));
        }
        let passes_context = match &verb {
            // Such a put passes on a message that the application got, typically a dead letter.
            Verb::Put1(put) | Verb::Put1File(put, _)
                if put.pmo.options.contains(PutOptions::PASS_ALL_CONTEXT) =>
            {
                keep_shared(&put.md, &put.body, &mut turn.batch);
                Some(&put.od)
            }
            Verb::Put(put) | Verb::PutFile(put, _)
                if put.pmo.options.contains(PutOptions::PASS_ALL_CONTEXT) =>
            {
                keep_shared(&put.md, &put.body, &mut turn.batch);
                None
            }
            Verb::Open(open) => open.options.contains(OpenOptions::PASS_ALL_CONTEXT).then_some(&open.od),
            _ => None,
        };
        let diverted = passes_context.is_some_and(|od| {
            self.queue_manager.has_all_rights(conn)
                && self.should_divert(od.object_name.into(), od.object_q_mgr_name)
        });
        let (now, manager) = (turn.qmgr_now(), &mut self.queue_manager);
        if !diverted {
            return manager.apply_with(now, conn, call, verb, extras, &mut turn.batch, &mut turn.mq_effects);
        }
        if manager.explain_route(redrive_queue(), QMgrName::BLANK).outcome
            == RouteOutcome::Refused(Reason::UNKNOWN_OBJECT_NAME)
        {
            let define = format!(
                "DEFINE QLOCAL({QUEUE}) USAGE(XMITQ) PUT(ENABLED) GET(ENABLED) MAXDEPTH(999999999) MAXMSGL(104857600) \
                 DESCR('Retried dead letters for devices and sources')"
            );
            if let Ok(define) = mqsc::read_command(&define) {
                // If the definition fails, the put fails with a reason code.
                manager.run(now, &define, &mut turn.batch, &mut turn.mq_effects);
            }
        }
        manager.divert(Some(redrive_queue()));
        manager.apply_with(now, conn, call, verb, extras, &mut turn.batch, &mut turn.mq_effects);
        manager.divert(None);
    }

    fn should_divert(&self, queue: QName, q_mgr: QMgrName) -> bool {
        let is_gateway = self.context.names.contains(&q_mgr);
        if self.source_for(&q_mgr).is_some() || is_gateway && !self.context.drains_local_queue {
            return true;
        }
        let outcome = self.queue_manager.explain_route(queue, q_mgr).outcome;
        outcome == RouteOutcome::Refused(Reason::UNKNOWN_REMOTE_Q_MGR)
            && (is_gateway || self.is_device(q_mgr) || self.context.default_source.is_some())
    }

    fn is_device(&self, q_mgr: QMgrName) -> bool {
        DeviceName::try_from(q_mgr)
            .is_ok_and(|name| self.area.device(&name).is_some() || self.may_enrol_anywhere(&name))
    }

    /// Returns the source whose outbox takes a retried dead letter for this queue manager, or `None` if it is
    /// for a device.
    pub(in crate::core) fn redrive_source(&self, q_mgr: QMgrName) -> Option<String> {
        let is_local = self.context.names.contains(&q_mgr) || self.is_device(q_mgr);
        self.source_for(&q_mgr).or_else(|| self.context.default_source.clone().filter(|_| !is_local))
    }

    /// Adds a retried dead letter to an outbox.
    pub(in crate::core) fn redrive_to_outbox(
        &mut self,
        source: &str,
        message: &DeviceMessage,
        unit: UnitId,
        turn: &mut Turn,
    ) -> Result<(), Reason> {
        // The dead letter of a device's put has the device as its user, which `context = "set-identity"`
        // passes on.
        let user = DeviceName::new(&message.descriptor.user_identifier.text()).ok();
        let device = user.filter(|user| self.area.device(user).is_some());
        let q_mgr =
            if self.source_for(&message.via_qmgr).is_some() { QMgrName::BLANK } else { message.via_qmgr };
        let entry = OutboxEntry { kind: EntryKind::Put, device, q_mgr, message: message.clone() };
        self.add_outbox_entry(source, device.as_ref(), &entry, unit, turn).map(drop)
    }
}
